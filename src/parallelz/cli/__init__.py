"""The commands ``ipclusterz``, ``ipcontrollerz`` and ``ipenginez``.

They parse arguments, call the other packages and print. Each command has a module with its
name; `ipclusterz.MODULES` says where its subcommands are. Imports are inside functions, so that
``--help`` and errors appear immediately::

    common, configured   arguments that commands share; configuration files
    background           ``ipclusterz start --daemonize``
    top, top_screen      ``ipclusterz top``: the loop, and what it shows
    demo*                ``ipclusterz demo``
"""
