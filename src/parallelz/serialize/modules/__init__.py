"""Sends the user's own modules and files to engines.

`user_modules` chooses them, `bundles` carries them, and `importer` imports them on an engine.
`import_code` finds what their imports run.
"""
