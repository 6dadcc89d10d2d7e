"""The pages show the programs of examples/ as they are."""

from scripts.support.include_examples import BLOCK, ROOT, pages, with_examples


def test_the_pages_have_the_current_programs() -> None:
    texts = {page: page.read_text("utf-8") for page in pages()}
    stale = [page for page, text in texts.items() if with_examples(text) != text]
    assert not stale, "change a program only in examples/, and then run scripts/fix"


def test_every_program_is_on_a_page_or_has_its_own_readme() -> None:
    included = {block[2] for page in pages() for block in BLOCK.finditer(page.read_text("utf-8"))}
    programs = ROOT.glob("examples/**/*.py")
    without_readme = (path for path in programs if not path.with_name("README.md").exists())
    assert {str(path.relative_to(ROOT)) for path in without_readme} == {
        path for path in included if path.endswith(".py")
    }
