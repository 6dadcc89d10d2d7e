"""How commands read their input and print their results.

printing    prints keys, events, tables and progress; the option -o
json_lines  one line of JSON for each key
outputs     FILE arguments, and how files are written
interrupts  for commands that run until Ctrl-C
"""
