"""A failed installation does not cost a working .venv."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from scripts.support import environment


@pytest.mark.parametrize("error", [environment.PreparationFailed, KeyboardInterrupt])
def test_the_environment_survives_a_failed_installation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: type[BaseException]
) -> None:
    monkeypatch.setattr(environment, "VENV", tmp_path)
    monkeypatch.setattr(environment, "_create", create := Mock())
    monkeypatch.setattr(environment, "_install", install := Mock(side_effect=[None, error, None]))
    environment.prepare([])
    with pytest.raises(error):
        environment.prepare(["docs"])
    environment.prepare([])
    assert (create.call_count, install.call_count) == (1, 2)
