"""Finds out whether a query shares anything outside the fields with other calls.

    queries         starts the search for the queries of a served object
    search          follows each object that the query's source can reach
    other_packages  limits how much of other packages is read for what methods might change
    libraries       says what is known about the objects and functions of libraries
    members         finds an object's attributes and implicit methods, without running its code
    sites           describes an expression's place in a call

Whatever these modules do not understand counts as shared.
"""
