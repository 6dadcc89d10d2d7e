"""Loads pydantic-settings from the keys under a prefix, either once or continuously."""

import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from inspect import getattr_static
from json import JSONDecodeError
from typing import Any, Self

from metastore.base.user_text import escaping_logger
from metastore.client.client import Client
from metastore.client.errors import InvalidRequest, OperationalError
from metastore.client.process.process_bound import ForkAware, ProcessBound
from metastore.client.results import KeyValue

try:
    from pydantic import ValidationError
    from pydantic_settings import BaseSettings, EnvSettingsSource, SettingsError
    from pydantic_settings.sources.utils import parse_env_vars
except ModuleNotFoundError as error:
    raise ImportError(
        "this module requires pydantic-settings 2.9 or later: pip install -U pydantic-settings"
    ) from error

LOG = escaping_logger("metastore.settings")


class _KeySource(EnvSettingsSource):
    """Parses keys like environment variables, so aliases, JSON and nested models work alike."""

    def __init__(
        self, settings_cls: type[BaseSettings], items: Iterable[KeyValue], prefix: str
    ) -> None:
        start = len(prefix.encode())
        self._texts = {item.key[start:].decode(errors="replace"): _text_of(item) for item in items}
        super().__init__(settings_cls, env_prefix="", env_nested_delimiter="/")

    def __call__(self) -> dict[str, Any]:
        try:
            return super().__call__()
        except SettingsError as error:
            if not isinstance(error.__cause__, JSONDecodeError | UnicodeDecodeError):
                raise
            # The library's message names the field and this class, but not the expected format.
            problem = str(error).partition(" from source ")[0]
            advice = 'expected JSON, such as ["a", "b"] or {"a": 1}'
            raise SettingsError(f"{problem}: {advice}") from error.__cause__

    def _load_env_vars(self) -> Mapping[str, str | None]:
        return parse_env_vars(
            self._texts, self.case_sensitive, self.env_ignore_empty, self.env_parse_none_str
        )


class StoreSource(_KeySource):
    """A source for `settings_customise_sources`, which reads the keys below `prefix` once.

    With the prefix "config/", the key "config/mail/port" sets the field `port` of the model `mail`.
    Like LiveSettings, the source waits for a quorum, for up to `timeout_s` seconds if that is
    given.

    Raises:
        TimedOut: The store had no quorum within `timeout_s`.
        MetastoreError: Another error of `Client.mirror`, such as PermissionDenied.
    """

    def __init__(
        self,
        settings_cls: type[BaseSettings],
        store: Client,
        prefix: str,
        *,
        timeout_s: float | timedelta | None = None,
    ) -> None:
        _check_arguments(store, prefix)
        with store.mirror(prefix, timeout_s=timeout_s) as mirror:
            super().__init__(settings_cls, mirror.values(), prefix)


class LiveSettings[Settings: BaseSettings](ProcessBound, ForkAware):
    """Settings that are kept up to date with the keys under `prefix`.

    The keys take precedence over the class's own sources. This object is thread-safe, and also
    works after a fork.

    The constructor waits until the store has a quorum. If `timeout_s` is given, it stops retrying
    after that many seconds.

    Raises:
        pydantic.ValidationError: The initial settings are invalid.
        pydantic_settings.SettingsError: An initial value cannot be parsed.
        TimedOut: The store had no quorum within `timeout_s`.
        MetastoreError: Another error of `Client.mirror`, such as PermissionDenied.
    """

    def __init__(
        self,
        settings_cls: type[Settings],
        store: Client,
        prefix: str,
        *,
        timeout_s: float | timedelta | None = None,
    ) -> None:
        _check_arguments(store, prefix)
        super().__init__()
        self._class, self._prefix, self._lock = settings_cls, prefix, threading.RLock()
        self._builder = _with_arguments_first(settings_cls)
        self._mirror = store.mirror(prefix, timeout_s=timeout_s)
        try:
            self._items = list(self._mirror.values())
            self._current = self._parse(self._items)
        except BaseException:
            self.close()
            raise

    def __repr__(self) -> str:
        return f"<LiveSettings {self._class.__name__} of {self._prefix!r}>"

    @property
    def current(self) -> Settings:
        """The newest valid settings.

        An invalid change is ignored, and logged once to `metastore.settings`. During an outage, the
        last settings are kept.

        Raises:
            ClientMisused: This object is closed.
        """
        self._follow_fork()
        with self._lock, suppress(OperationalError):
            if (items := list(self._mirror.values())) != self._items:
                try:
                    self._current = self._parse(items)
                except Exception as error:  # a validator of the application can raise any error
                    text = "invalid settings, keeping the last valid ones: prefix=%r error=%s"
                    LOG.error(text, self._prefix, _describe(error))
                self._items = items
        return self._current

    def close(self) -> None:
        """Stops following the keys."""
        self._mirror.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _restart(self) -> None:
        self._lock = threading.RLock()

    def _parse(self, items: list[KeyValue]) -> Settings:
        settings = self._builder(**_KeySource(self._class, items, self._prefix)())
        object.__setattr__(settings, "__class__", self._class)  # for `==` and pickle
        return settings


def _text_of(item: KeyValue) -> Any:
    """Leaves a binary value to the validation, because its key may belong to no field."""
    with suppress(UnicodeDecodeError):
        return item.text
    return item.value


def _with_arguments_first[Settings: BaseSettings](settings_cls: type[Settings]) -> type[Settings]:
    """Returns a class whose arguments override all sources. A class that chooses its own sources
    can rank its arguments lower, or ignore them, so it needs a subclass."""
    hook = "settings_customise_sources"
    if getattr_static(settings_cls, hook) is getattr_static(BaseSettings, hook):
        return settings_cls

    def sources(_: object, **usual: Any) -> tuple[object, ...]:
        chosen = settings_cls.settings_customise_sources(settings_cls, **usual)
        arguments = usual["init_settings"]
        return (arguments, *(source for source in chosen if source is not arguments))

    body = {"__module__": settings_cls.__module__, hook: staticmethod(sources)}
    return type(settings_cls.__name__, (settings_cls,), body)


def _check_arguments(store: Client, prefix: str) -> None:
    if not isinstance(store, Client):
        raise InvalidRequest(
            f"store must be the result of metastore.open(), not {store!r}; "
            "an asyncio application can call that too, in addition to metastore.aio.open()"
        )
    if not isinstance(prefix, str):
        raise InvalidRequest(f'prefix must be a str, such as "config/", not {prefix!r}')


def _describe(error: Exception) -> str:
    """Returns the fields and the causes without the values, which could be secret."""
    if isinstance(error, ValidationError):
        causes = [f"{'/'.join(map(str, one['loc']))}: {one['msg']}" for one in error.errors()]
        return "; ".join(causes)
    is_plain = isinstance(error, SettingsError)
    return str(error) if is_plain else f"a validator raised {type(error).__name__}"
