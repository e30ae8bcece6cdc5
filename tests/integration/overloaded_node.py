"""A node that has no room for operations in flight: `python -m tests.integration.overloaded_node`.

Takes the arguments of `python -m holdfast_node`. It acts as if other clients held all the room, without the
load that this would take.
"""

import runpy

from holdfast_node import limits

if __name__ == "__main__":
    vars(limits).update(NODE_IN_FLIGHT_BYTES_MAX=0)
    runpy.run_module("holdfast_node", run_name="__main__")
