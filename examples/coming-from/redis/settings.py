# At the end of settings.py, or in a module that imports the settings of the application.
import metastore.integrations.celery  # noqa: F401  (registers the metastore:// scheme)

CELERY_BROKER_URL = "metastore:///var/lib/shop/store"
CELERY_RESULT_BACKEND = CELERY_BROKER_URL  # or keep "django-db"

CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.db.DatabaseCache",
        "LOCATION": "django_cache",
        "OPTIONS": {"MAX_ENTRIES": 100_000},  # the default is only 300
    }
}
SESSION_ENGINE = "django.contrib.sessions.backends.db"
