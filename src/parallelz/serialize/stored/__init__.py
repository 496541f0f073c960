"""Reads results that other programs have pickled, with this program's classes.

Read `reading` first. The classes are exchanged when a result is read, and not when it is
stored, so this also works for the results of earlier releases. The cache leaves out the classes
that its key covers, because each program that finds the result has exactly those classes.
`data_only` reads such results without any class of the user.
"""
