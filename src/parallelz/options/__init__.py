"""Options that users can set: each is declared once, as a field of a struct (`option`).

`values` converts what users give, and `flags` derives the command line. The structs themselves
live with their subjects, such as `engine.options`.
"""
