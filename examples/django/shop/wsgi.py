# shop/wsgi.py
import os

from django.core.wsgi import get_wsgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
application = get_wsgi_application()

from shop.tickets import start_jobs  # noqa: E402 (models can be imported only now)

start_jobs()
