"""holdfast_node.requests.stages: what runs in which pass of the loop."""

from __future__ import annotations

import asyncio

from holdfast_node.requests.stages import ANSWER, COLLECT, SEND, START, Stages


def test_later_stages_join_a_pass_and_the_others_wait_for_the_next() -> None:
    """A stage that fails is reported, and costs the others nothing."""
    ran: list[object] = []

    async def main() -> None:
        stages, loop = Stages(), asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, facts: ran.append(type(facts["exception"])))

        def start() -> None:
            for stage in (SEND, ANSWER, START, COLLECT):
                stages.soon(stage, lambda stage=stage: ran.append(stage))

        stages.soon(START, lambda: 1 / 0)
        stages.soon(START, start)
        for _ in range(2):
            await asyncio.sleep(0)
            ran.append("pass")

    asyncio.run(main())

    assert ran == [ZeroDivisionError, ANSWER, SEND, "pass", COLLECT, START, "pass"]
