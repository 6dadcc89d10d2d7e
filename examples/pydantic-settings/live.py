import time

from pydantic import BaseModel, PositiveInt
from pydantic_settings import BaseSettings

import metastore
from metastore.integrations.pydantic_settings import LiveSettings


class Mail(BaseModel):
    host: str = "localhost"
    port: int = 25


class Settings(BaseSettings):
    rate_limit: PositiveInt = 100
    mail: Mail = Mail()


settings = LiveSettings(Settings, metastore.open("data"), "config/")

while True:
    current = settings.current  # a Settings
    print(current.rate_limit, current.mail.port)
    time.sleep(1)
