"""The rules by which a map forks a notebook's kernel without being asked to.

A new process imports modules again, and so gets threads, connections and scratch folders of its
own. A fork gets dead or shared ones, and working notebooks rely on the difference. So a kernel
is forked only if all that it has is known to survive. A false alarm costs the map its forks,
but a miss gives wrong results or a hang.

`obstacles` is the entry point. It observes the process, and `guesses` reads the user's code.

In any doubt, the map runs on the kept cluster, and `parallel_map.fallback_notice` says so.

A fork drops the kernel's ports and streams (`system.unsharing.kernel`), and turns its shell
into an engine's. `parallel_map.bare.notebook` carries displays and widgets back.
"""
