"""All planted bugs: safety rules that are broken on purpose. The simulator must find each of `BUGS`.

Each is as small as a real mistake. Without a fault, clients notice nothing: `shown_by` names the faults that
reveal it. `what` describes the effect of the edits, also where they must break a second rule that would hide
the first.
"""

from __future__ import annotations

from tests.planted.batch_bugs import BATCH_BUGS, RELAY_BUGS, UNARY_WRITE_BUGS
from tests.planted.cache_bugs import CACHE_BUGS
from tests.planted.device_bugs import DEVICE_BUGS
from tests.planted.disk_bugs import DISK_BUGS
from tests.planted.eviction_bugs import EVICTION_BUGS
from tests.planted.found_bugs import FOUND_BUGS
from tests.planted.get_bugs import GET_BUGS
from tests.planted.group_bugs import GROUP_BUGS
from tests.planted.idempotency_bugs import IDEMPOTENCY_BUGS
from tests.planted.job_bugs import FOLLOW_BUGS, MIRROR_BUGS, MQTT_BUGS, WRITE_BEHIND_BUGS
from tests.planted.lease_bugs import LEASE_BUGS
from tests.planted.put_bugs import PUT_BUGS, PUT_QUEUE_BUGS
from tests.planted.queue_bugs import QUEUE_BUGS, READER_BUGS
from tests.planted.race_bugs import RACE_BUGS
from tests.planted.raft_bugs import RAFT_BUGS
from tests.planted.read_bugs import READ_BUGS
from tests.planted.reshape_bugs import RESHAPE_BUGS
from tests.planted.rollout_bugs import ROLLOUT_BUGS
from tests.planted.round_bugs import ROUND_BUGS
from tests.planted.site_bugs import SITE_BUGS
from tests.planted.time_bugs import TIME_BUGS
from tests.planted.zoo_bugs import ZOO_BUGS

BUGS = {
    bug.name: bug
    for bug in (*RAFT_BUGS, *DISK_BUGS, *READ_BUGS, *CACHE_BUGS, *FOUND_BUGS, *RESHAPE_BUGS, *EVICTION_BUGS)
} | {
    bug.name: bug
    for bug in (*QUEUE_BUGS, *READER_BUGS, *TIME_BUGS, *IDEMPOTENCY_BUGS, *LEASE_BUGS, *ROUND_BUGS)
}
EVERY_BUG = BUGS | {
    bug.name: bug
    for bug in (
        *BATCH_BUGS,
        *UNARY_WRITE_BUGS,
        *RELAY_BUGS,
        *GET_BUGS,
        *PUT_BUGS,
        *PUT_QUEUE_BUGS,
        *MIRROR_BUGS,
        *WRITE_BEHIND_BUGS,
        *DEVICE_BUGS,
        *ROLLOUT_BUGS,
        *GROUP_BUGS,
        *MQTT_BUGS,
        *FOLLOW_BUGS,
        *RACE_BUGS,
        *ZOO_BUGS,
        *SITE_BUGS,
    )
}
