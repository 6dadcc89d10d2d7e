# shop/tests.py
from datetime import timedelta

from django.core import mail
from django.test import TestCase
from django.utils import timezone

from metastore.integrations.django.tasks import start_workers
from metastore.testing import Clock
from shop.tasks import send_ticket


class TaskTests(TestCase):
    def test_a_ticket_is_sent_tomorrow(self):
        tomorrow = timezone.now() + timedelta(days=1)
        with Clock() as clock:
            start_workers()
            result = send_ticket.using(run_after=tomorrow).enqueue("ann@example.com", 17)
            clock.advance(timedelta(hours=23))
            assert mail.outbox == []
            clock.advance(timedelta(hours=2))
        result.refresh()
        assert result.return_value == len(mail.outbox) == 1
