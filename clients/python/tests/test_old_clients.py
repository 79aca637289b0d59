"""A client that would compute a wrong training set, or that makes a removed call, is told to upgrade."""

import grpc
import pytest

import atoll
from atoll import _messages as messages
from atoll._training.planning import DESCRIBE_TRAINING_SET


def test_request_without_a_plan_version_gets_no_plan(client):
    request = messages.DescribeTrainingSetRequest(project=client._core.project, features=["profile:orders"])
    with pytest.raises(atoll.InvalidArgument, match=r"too old .* upgrade the client"):
        client._run(client._core.call(DESCRIBE_TRAINING_SET, request, 30))


def test_unknown_call_is_answered_with_the_advice_to_upgrade(address):
    with grpc.insecure_channel(address) as channel, pytest.raises(grpc.RpcError, match="upgrade the client"):
        channel.unary_unary("/atoll.v1.AdminService/BackfillEvents")(b"", timeout=30)
