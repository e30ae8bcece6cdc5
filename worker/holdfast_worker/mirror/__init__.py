"""The job that keeps a namespace equal to one in another cluster. See docs/operations/regions.md.

It runs beside the copy and pulls from the source. What nodes do for it is in docs/internals/mirror.md.
"""
