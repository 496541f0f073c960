"""The dashboard: web pages that show what a cluster does and did.

It is a process of its own and an ordinary client, so a cluster never waits for it. It asks only
while somebody looks at a page, reads the history from its file, and yields the processor to
everything else.

`server` runs it, `app` answers the requests of the pages, and `access` decides whose. The
answers come from `live_state` (the present), `records` and `stream` (the past), and `failures`.
The pages are in `pages/`: plain JavaScript modules that need neither a build step nor a
network.
"""
