"""Django looks for the folder `commands` here."""
