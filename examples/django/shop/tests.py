# shop/tests.py
from contextlib import redirect_stdout
from io import StringIO

from django.test import TestCase

from metastore.testing import Clock
from shop.tickets import start_jobs, store


class ShopTests(TestCase):
    def test_the_last_ticket_is_sold_once(self):
        store.put("tickets", json=1)
        assert self.client.post("/tickets").json() == {"ticket": 1}
        assert self.client.post("/tickets").status_code == 409

    def test_a_report_comes_every_five_seconds(self):
        with Clock() as clock, redirect_stdout(StringIO()) as output:
            start_jobs()
            clock.advance(15)
        assert output.getvalue().count("reports 100 tickets") == 3
