"""How commands read their input and print their results.

printing    prints keys, events and leases, and parses them from the command line
formats     the option -o: table, json or yaml
json_lines  one line of JSON for each key
forwarding  commands with the options of a node or a gateway
manual      creates the manual page
outputs     FILE arguments, and how files are written
progress    a progress bar
interrupts  for commands that run until Ctrl-C
"""
