"""The controller's end of its links to peers.

`sessions` knows which peers are connected and alive. `pending_acks` holds back the
acknowledgement of an envelope until its content would survive a kill of the controller.
"""
