# test_shop.py
from fastapi.testclient import TestClient

from shop import app


def test_the_last_ticket_is_sold_once(metastore_store):
    with TestClient(app) as client:
        metastore_store.put("tickets", json=1)
        assert client.post("/tickets").json() == {"ticket": 1}
        assert client.post("/tickets").status_code == 409


def test_a_report_comes_every_five_seconds(metastore_clock, capsys):
    with TestClient(app):
        metastore_clock.advance(15)
    assert capsys.readouterr().out.count("reports 100 tickets") == 3


def test_a_receipt_is_sent_in_the_background(metastore_clock):
    with TestClient(app) as client:
        client.post("/tickets")
        metastore_clock.drain()  # waits for the consumer
        assert client.get("/receipts/100").json() == {"progress": "sent"}
