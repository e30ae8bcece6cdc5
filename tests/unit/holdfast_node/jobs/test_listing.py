"""The findings about jobs."""

import pytest
from holdfast._shared.jobs.entries import Entry, Workers
from holdfast._shared.jobs.records import Job, Progress, Status
from holdfast_node.jobs.listing import StoredJobs, job_problems


@pytest.mark.parametrize(("unsafe", "found"), [(["a", "b"], [("job-unsafe", "a. b")]), ([], []), (7, [])])
def test_the_risks_of_a_running_job_are_a_finding(unsafe, found):
    """Any administrator can store a status, so it may have any form."""
    progress = Progress(details={"unsafe": unsafe})
    status = Status(phase="running", generation=1, worker="w", since_ms=0, updated_ms=0, progress=progress)
    entry = Entry(Job(namespace="shop", name="users", kind="write-behind"), 1, status, "w")

    assert [(each.kind, each.detail) for each in job_problems(StoredJobs([entry], Workers([], [])))] == found
