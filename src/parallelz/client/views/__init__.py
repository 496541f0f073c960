"""Views: `DirectView` sends tasks to chosen engines, and `LoadBalancedView` to any free one.

Read `view` first: it has the code that both share. `direct` and `balanced` turn calls into
tasks, with the help of `submitting`. `flags` checks the options of views, `dependencies` and
`graphs` let tasks wait for others, and `remote` has the decorators.
"""
