"""Retries and addresses, without a server and without a clock."""

from typing import Any

import pytest

import atoll
from atoll import _messages as messages
from atoll._loads.completion import repeat_until_complete
from atoll._lookups.operations import LOOKUP
from atoll._rpc.calls import Call, Caller, Delivery, Pause, new_request_id
from atoll._writes.operations import WRITE
from atoll.errors import CallFailure, parse_failure

NO_CONNECTION = CallFailure(14, "failed to connect to all addresses; last error: refused")
BROKEN = CallFailure(14, "Socket closed")
TIMEOUT = CallFailure(4, "Deadline Exceeded")
OVERLOADED = CallFailure(8, "busy", "OVERLOADED", retry_after=0.2)
NOT_HELD_HERE = CallFailure(9, "this region does not hold the view", "NOT_HELD_HERE")
NO_PRIMARY = CallFailure(14, "no primary", "NO_PRIMARY")


class Network:
    """Answers calls from a script, and keeps the time."""

    def __init__(self, *addresses: str) -> None:
        self.now = 0.0
        self.caller = Caller(list(addresses), lambda: self.now)

    def run(
        self, method: Any, *replies: CallFailure | None, timeout: float = 1.0, **options: Any
    ) -> list[str | float]:
        """Returns the addresses that were called and the pauses. None is a successful reply."""
        request = messages.WriteRequest(request_id=new_request_id())
        operation = self.caller.call(method, request, timeout, **options)
        script = iter(replies)
        steps: list[str | float] = []
        reply: object = None
        while True:
            try:
                step = operation.send(reply)
            except StopIteration:
                return steps
            if isinstance(step, Pause):
                self.now += step.seconds
                steps.append(round(step.seconds, 3))
                reply = None
                continue
            assert isinstance(step, Call) and step.request is request
            steps.append(step.address)
            reply = next(script) or method.response()


def test_next_address_is_used_for_30_seconds() -> None:
    network = Network("eu", "us")
    assert network.run(LOOKUP, NO_CONNECTION, None) == ["eu", "us"]
    assert network.run(LOOKUP, None) == ["us"]
    network.now += 31
    assert network.run(LOOKUP, None) == ["eu"]


def test_server_chooses_the_delay_of_a_retry() -> None:
    assert Network("eu").run(LOOKUP, OVERLOADED, None) == ["eu", 0.2, "eu"]
    with pytest.raises(atoll.Overloaded) as error:
        Network("eu").run(LOOKUP, OVERLOADED, timeout=0.1)
    assert error.value.retry_after == 0.2


def test_busy_gateway_is_asked_until_the_deadline() -> None:
    assert len(Network("eu").run(LOOKUP, *[OVERLOADED] * 20, None, timeout=5)) == 41
    with pytest.raises(atoll.Overloaded):
        Network("eu").run(LOOKUP, *[OVERLOADED] * 25, timeout=5)


def test_write_with_unknown_outcome_stays_at_its_address() -> None:
    network = Network("eu", "us")
    steps = network.run(WRITE, BROKEN, None)
    assert [step for step in steps if isinstance(step, str)] == ["eu", "eu"]
    assert Network("eu", "us").run(LOOKUP, BROKEN, None) == ["eu", "us"]
    assert Network("eu", "us").run(WRITE, NO_CONNECTION, None) == ["eu", "us"]
    assert Network("eu", "us").run(WRITE, NO_PRIMARY, None) == ["eu", "us"]
    with pytest.raises(atoll.Unavailable, match="may have been applied"):
        Network("eu", "us").run(WRITE, BROKEN, NO_CONNECTION, NO_CONNECTION, NO_CONNECTION, NO_CONNECTION)


def test_events_with_ids_fail_over_although_they_may_have_arrived() -> None:
    def write(*replies: CallFailure | None) -> list[str | float]:
        return Network("eu", "us").run(WRITE, *replies, delivery=Delivery(can_fail_over=True))

    assert write(BROKEN, None) == ["eu", "us"]
    with pytest.raises(atoll.Unavailable, match="may have been applied"):
        write(BROKEN, *[NO_CONNECTION] * 4)


def test_wrong_region_is_left_but_wrong_requests_are_not_repeated() -> None:
    assert Network("eu", "us").run(WRITE, NOT_HELD_HERE, None) == ["eu", "us"]
    with pytest.raises(atoll.Error, match="does not hold"):
        Network("eu").run(WRITE, NOT_HELD_HERE)
    with pytest.raises(atoll.InvalidArgument):
        Network("eu", "us").run(LOOKUP, CallFailure(3, "wrong", "WRONG_TYPE"))


def test_refusal_of_one_view_does_not_move_other_calls() -> None:
    network = Network("eu", "us")
    network.run(WRITE, NOT_HELD_HERE, None)
    assert network.run(LOOKUP, None) == ["eu"]


def test_write_of_a_regional_value_stays_in_its_region() -> None:
    network = Network("eu", "us")
    network.run(LOOKUP, NO_CONNECTION, None)
    assert network.run(WRITE, None, only_first=True) == ["eu"]
    steps = network.run(WRITE, NO_CONNECTION, None, only_first=True)
    assert [step for step in steps if isinstance(step, str)] == ["eu", "eu"]


def test_silent_address_is_left_after_three_timeouts() -> None:
    network = Network("eu", "us")
    for _ in range(3):
        with pytest.raises(atoll.DeadlineExceeded, match="eu"):
            network.run(LOOKUP, TIMEOUT)
    assert network.run(LOOKUP, None) == ["us"]


def test_outage_ends_after_five_attempts() -> None:
    network = Network("eu")
    network.run(LOOKUP, None)
    with pytest.raises(atoll.Unavailable, match="6570"):
        network.run(LOOKUP, *[NO_CONNECTION] * 5, timeout=60)
    assert network.now < 1.5


def test_request_id_is_a_uuid_of_version_7() -> None:
    import uuid

    request_id = uuid.UUID(bytes=new_request_id())
    assert (request_id.version, request_id.variant) == (7, uuid.RFC_4122)


def test_starting_gateway_is_called_until_the_timeout() -> None:
    starting = [NO_CONNECTION] * 6 + [CallFailure(14, "the node is starting", "NOT_READY")] * 24
    assert Network("a").run(LOOKUP, *starting, None, timeout=10).count("a") == 31
    with pytest.raises(atoll.Unavailable, match="is starting"):
        Network("a").run(LOOKUP, *starting, None, timeout=1.2)


def test_message_is_readable_although_grpcio_has_not_decoded_it() -> None:
    details = messages.StatusDetails(message="try again").SerializeToString()
    assert parse_failure(14, "try%20again", details).message == "try again"
    assert parse_failure(14, "Socket closed", None).message == "Socket closed"


def test_lookup_of_an_unavailable_value_is_not_repeated() -> None:
    network = Network("a:1", "b:1")
    with pytest.raises(atoll.Unavailable) as error:
        network.run(LOOKUP, CallFailure(14, "still being built", "VALUE_UNAVAILABLE", retry_after=0.1))
    assert (error.value.reason, network.now) == ("VALUE_UNAVAILABLE", 0.0)
    assert network.run(LOOKUP, None) == ["a:1"]


def test_long_wait_for_a_load_says_each_reason_once(caplog: pytest.LogCaptureFixture) -> None:
    reasons = ["being archived", "region us is late", "region us is late", "being counted"]

    def complete():
        yield Pause(0.0)
        if reasons:
            raise atoll.DeadlineExceeded(reasons.pop(0))
        return "done"

    clock = iter(range(0, 100, 10)).__next__
    operation = repeat_until_complete(complete, 3600, clock)
    with pytest.raises(StopIteration, match="done"):
        while True:
            next(operation)
    assert caplog.messages == [
        "Still waiting after 20 s: region us is late",
        "Still waiting after 40 s: being counted",
    ]
