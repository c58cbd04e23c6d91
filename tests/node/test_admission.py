"""When a node with an empty disk may vote, and when it must have lost its data."""

from __future__ import annotations

import pytest

from quorate.node.members.admission import Admission, AdmissionInfo

NEW = AdmissionInfo.TOLD | AdmissionInfo.EMPTY
USED = AdmissionInfo.TOLD
OLD_RELEASE = AdmissionInfo(0)


@pytest.mark.parametrize(
    ("members", "answers", "granted"),
    [
        pytest.param(3, [], False, id="nobody answered"),
        pytest.param(3, [NEW], True, id="a new cluster has a majority"),
        pytest.param(5, [NEW], False, id="a new cluster has no majority yet"),
        pytest.param(3, [USED], False, id="the silent member may have relied on this one"),
        pytest.param(3, [USED, USED], True, id="it starts late, and nobody relied on it"),
        pytest.param(3, [NEW, USED], True, id="it starts late, and another one too"),
        pytest.param(5, [USED | AdmissionInfo.NO_VOTE], True, id="it joins without a vote"),
        pytest.param(3, [USED, USED | AdmissionInfo.RELIED_ON], False, id="it lost its data"),
        pytest.param(5, [OLD_RELEASE], True, id="the others are too old to tell"),
    ],
)
def test_a_node_with_an_empty_disk_asks_the_others(
    members: int, answers: list[AdmissionInfo], *, granted: bool
) -> None:
    admission = Admission(range(1, members))
    for number, known in enumerate(answers, 1):
        admission.heard(number, known)
    assert admission.granted is granted
    assert admission.forgot is any(AdmissionInfo.RELIED_ON & known for known in answers)
