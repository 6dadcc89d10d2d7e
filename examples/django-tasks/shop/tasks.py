# shop/tasks.py
from django.core.mail import send_mail

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task


@task
def send_ticket(address, ticket):
    return send_mail("Your ticket", f"It has the number {ticket}.", None, [address])
