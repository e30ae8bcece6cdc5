"""Runs the services of examples/shop while their cache fails, and judges what their callers saw.

caches.py    Holdfast and Redis: start, kill, freeze, and tell when they are back
services.py  the services with their workers, and the requests to them
faults.py    what is done to them
judge.py     the figures and the promises
"""
