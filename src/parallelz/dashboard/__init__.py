"""The dashboard: web pages that show what a cluster does and did.

It is a separate process and an ordinary client, so a cluster never waits for it. It polls only
while a page is open, reads the history from its file, and runs at low priority. If that file is
on a network file system, it asks a running controller instead. It describes arguments and
results without unpickling them.

`server` runs it, `app` answers the requests of the pages, and `access` authenticates them. The
answers come from `live_state` (the present), `records` and `stream` (the past), and `failures`.
`arguments` and `task_details` describe single tasks, and the failed items of chunks.
The pages are in `pages/`: plain JavaScript modules that need neither a build step nor a
network.
"""
