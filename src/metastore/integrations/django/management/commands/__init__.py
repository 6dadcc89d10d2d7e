"""The commands of `manage.py`: run_tasks."""
