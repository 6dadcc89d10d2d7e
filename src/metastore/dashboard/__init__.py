"""The dashboard: a web page that shows the cluster, its jobs, locks and keys.

page_server  serves the page's files and its API
overview     collects the state of all nodes, once for all open pages
time_series  merges the nodes' measurements of the last hour
periods      derives the leaders, outages and alarms of that hour
contents     lists folders, and reads and changes keys, as the signed-in user
activity     reads jobs, queues, locks and leases, as the signed-in user
space        reads what fills the store, as the signed-in user
permitted    limits those reads to the keys that the user may read
standalone   serves the page without a gateway, for `metastore dashboard`
page/        HTML, CSS and JavaScript; main.js lists the modules

The page sends all requests except the login to page_server. The package needs no extras.
"""
