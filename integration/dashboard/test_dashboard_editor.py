"""The editor saves what its field shows, and the browser's selecting and undoing work in it."""

from collections.abc import Iterator

import pytest

from integration.support.browser import CHROMIUM, WAIT_MS, Open
from metastore import Client
from metastore.testing import LocalCluster

api = pytest.importorskip("playwright.sync_api")
pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
api.expect.set_options(timeout=WAIT_MS)

LARGE = "".join(f"line {number}\r\n" for number in range(3000))
ALL, PASTE, UNDO, REDO = (f"ControlOrMeta+{key}" for key in ("A", "V", "Z", "Shift+Z"))
MENU = "select all, as from a menu"
INSERTED = ("\n", "a\n", "\na", "\n\n a  \t\n\n", "<b>&amp;</b><br>\n\u00a0🍎", "a\r\nb", "a\0\nb")


@pytest.fixture(scope="module")
def client(one_node: LocalCluster) -> Iterator[Client]:
    with one_node.client() as one:
        yield one


@pytest.fixture
def page(one_node: LocalCluster, client: Client, open_page: Open) -> api.Page:
    """A page that edits LARGE."""
    client.put("edited", LARGE)
    opened = open_page(one_node.etcd_endpoints[0], "keys?key=edited")
    opened.get_by_role("button", name="Edit").click()
    return opened


@pytest.mark.parametrize(
    ("steps", "saved"),
    [
        pytest.param([MENU, PASTE], "x\ny\n", id="replace"),
        pytest.param(["ControlOrMeta+End", "z"], LARGE + "z", id="append"),
        pytest.param(["z", ALL, UNDO], LARGE, id="undo after selecting"),
        pytest.param([ALL, PASTE, UNDO], LARGE, id="undo a paste"),
        pytest.param([ALL, "Delete", PASTE, "z", UNDO, UNDO, UNDO], LARGE, id="undo more"),
        pytest.param([ALL, PASTE, "z", UNDO], "x\ny\n", id="undo less"),
        # Chromium cannot redo a paste that has replaced a last line break, in any textarea.
        pytest.param(
            ["ControlOrMeta+End", "z", ALL, PASTE, UNDO, REDO], "x\ny\n", id="redo a paste"
        ),
    ],
)
def test_selecting_and_undoing_cover_the_whole_value_and_its_line_endings(
    client: Client, page: api.Page, steps: list[str], saved: str
) -> None:
    page.evaluate(r"navigator.clipboard.writeText('x\ny\n')")
    for step in steps:
        if step == MENU:
            page.evaluate("document.execCommand('selectAll')")
        else:
            page.keyboard.press(step)
    page.get_by_role("button", name="Save").click()
    api.expect(page.locator(".editor")).to_have_count(0)
    assert client.get("edited").value == saved.encode()


def test_lines_from_an_input_method_are_one_exact_change_that_can_be_undone(page: api.Page) -> None:
    area = page.get_by_role("textbox", name="Value")
    select = "(area, [text, ...range]) => { area.value = text; area.setSelectionRange(...range) }"
    places = [("", 0, 0), *(("a \n\n b\n", *at) for at in ((0, 0), (2, 2), (3, 5), (7, 7), (0, 7)))]
    wrong = []
    for text, start, end in places:
        for inserted in INSERTED:
            area.evaluate(select, [text, start, end])
            page.keyboard.insert_text(inserted)
            page.keyboard.insert_text("|")  # shows where the caret is
            expected = text[:start] + inserted.replace("\r", "") + "|" + text[end:]
            if (found := area.input_value()) != expected:
                wrong.append((text, inserted, found))
    assert wrong == []

    area.evaluate(select, ["", 0, 0])
    page.keyboard.type("typed")
    area.evaluate("area => { window.changes = 0; area.oninput = () => window.changes++ }")
    page.keyboard.insert_text("line\n" * 100)
    assert page.evaluate("window.changes") == 1
    for left in ("typed", ""):
        page.keyboard.press(UNDO)
        assert area.input_value() == left
