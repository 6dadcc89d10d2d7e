# test_shop.py
from shop import app, store


def test_the_last_ticket_is_sold_once():
    store.put("tickets", json=1)
    client = app.test_client()
    assert client.post("/tickets").json == {"ticket": 1}
    assert client.post("/tickets").status_code == 409


def test_a_report_comes_every_five_seconds(metastore_clock, capsys):
    store.put("tickets", json=7)
    metastore_clock.advance(15)
    assert capsys.readouterr().out.count("reports 7 tickets") == 3
