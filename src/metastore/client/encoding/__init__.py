"""Turns the objects of an application into stored values. base/values.py reverses it.

json_values    encodes the argument `json=`
model_aliases  chooses the names under which the fields of a pydantic model are stored
"""
