"""The dashboard: a page that shows the cluster and its keys in a browser.

page_server  serves the files of the page, and answers its requests about the cluster
overview     collects the state of all nodes, once for all open pages
history      joins the records that the nodes keep about the last hour
contents     reads folders, and reads and changes keys, as the user
activity     reads jobs, queues, locks and leases as the user
standalone   serves the page without a gateway, for `metastore dashboard`
page/        HTML, CSS and JavaScript; main.js lists the modules

The page sends all requests to page_server, except the login. The package needs no extra.
"""
