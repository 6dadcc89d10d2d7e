# accounts.py
import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import metastore
from metastore.integrations.sqlalchemy import Outbox


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    plan: Mapped[str]


outbox = Outbox(Base.metadata)  # declares the table metastore_outbox
engine = create_engine(os.environ.get("DATABASE_URL", "sqlite:///accounts.db"))
store = metastore.open("~/accounts-store")


def send_mail(message):
    print(f"customer {message.group} now has the plan {message.json()}", flush=True)


@asynccontextmanager
async def lifespan(app):
    with store:
        store.once("create-tables", lambda: Base.metadata.create_all(engine))
        outbox.relay(store, engine)  # moves committed messages to their queues
        store.queue("mails").consume(send_mail, concurrency=4)
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/customers/{number}")
def change_plan(number: int, plan: str):
    with Session(engine) as session, session.begin():
        session.merge(Customer(id=number, plan=plan))
        outbox.put(session, "mails", json=plan, group=str(number))
