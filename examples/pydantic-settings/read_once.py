from pydantic_settings import BaseSettings

import metastore
from metastore.integrations.pydantic_settings import StoreSource

store = metastore.open("data")


class Settings(BaseSettings):
    rate_limit: int = 100

    @classmethod
    def settings_customise_sources(
        cls, settings_cls, init_settings, env_settings, dotenv_settings, file_secret_settings
    ):
        return init_settings, env_settings, StoreSource(settings_cls, store, "config/")


print(Settings().rate_limit)
