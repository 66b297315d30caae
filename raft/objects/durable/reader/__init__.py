"""Reads the code of the application, to find what it uses. No other folder does that.

    names    the names in compiled code, which is there even without a source file
    source   the syntax tree, for what a function does with an object
    look_ups the dict or set that a running function searches

An answer can be "unknown". Its user must then assume the worst, so that a wrong guess costs time
and never data.
"""
