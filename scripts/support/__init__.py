"""The modules behind the commands in scripts/, and the generators of committed files.

environment          creates the virtual environment, and runs a command in it
stopping             ends a command and its processes at a signal
checks               the steps of `check`, `fix` and `run_tests.py`
tidy                 the project's own static rules
type_check_examples  runs mypy on the examples
include_examples     copies the examples into the pages
site_source          prepares the pages for `docs`
compile_protocol     generates the descriptor file of the etcd API
dashboard_pictures   generates the screenshots
"""
