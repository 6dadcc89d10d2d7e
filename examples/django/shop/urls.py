# shop/urls.py
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

from shop import tickets

urlpatterns = [path("tickets", csrf_exempt(require_POST(tickets.sell)))]  # exempt for curl
