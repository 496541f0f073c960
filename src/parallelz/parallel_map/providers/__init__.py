"""The providers of a map's workers, one in each module.

`bare_forks` runs a whole map without a cluster; `bare.choice` says when that is possible. The
other modules provide the engines of a cluster, and `cluster_choice` chooses among them.
"""
