"""Keeps the setups of several clients and pools apart on one engine.

A *setup* is what the initializers and persistent values of one client or pool have changed.
Two pools on one cluster may set the same global variable, and each must see its own value. So
the engine swaps the setups when it turns to a task of the other pool.

`steps` runs the initializers, `slots` finds their changes, and `stack` swaps these changes in
and out. In the client, `engine_names` remembers which variables the user has set on engines.
"""
