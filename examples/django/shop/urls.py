# shop/urls.py
from django.urls import path
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST


@csrf_exempt  # for curl
@require_POST
def sell(request):
    # Imported here, because `manage.py check` and `migrate` load this file and need no store.
    from shop import tickets

    return tickets.sell(request)


urlpatterns = [path("tickets", sell)]
