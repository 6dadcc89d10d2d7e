# limited.py
from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address

import metastore.integrations.limits  # noqa: F401

app = Flask(__name__)
limiter = Limiter(get_remote_address, app=app, storage_uri="metastore://~/shop-store")


@app.post("/login")
@limiter.limit("5/minute")
def login():
    return {"user": "ann"}
