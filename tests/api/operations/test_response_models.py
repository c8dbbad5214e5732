"""The Pydantic models that follow from the response types."""

from typing import NotRequired

import pytest
from pydantic import ValidationError

from novacron import responses
from novacron.api.operations import response_models


@pytest.mark.parametrize(
    ("known", "listed"), [(responses.ListedSettings, True), (responses.OtherSettings, False)]
)
def test_the_settings_that_mypy_knows_have_their_declared_types(known: type, listed: bool) -> None:
    declared = {
        name: kind if field.is_required() else NotRequired[kind]
        for name, (kind, field) in response_models.setting_fields(listed=listed).items()
    }
    assert known.__annotations__ == {name: declared.get(name) for name in known.__annotations__}


def test_an_omitted_field_has_its_empty_value_or_its_stated_default() -> None:
    nic = response_models.NicView.model_validate({"kind": "user", "bridge": None, "mac": "m"})
    assert (nic.network, nic.addresses, nic.name, nic.publishes) == (None, [], "", False)
    assert (nic.model, nic.queues, nic.host_loopback) == ("virtio", 1, True)


def test_only_an_open_ended_response_accepts_unknown_fields() -> None:
    response_models.DwcpView.model_validate({"why": "it is off"})
    with pytest.raises(ValidationError) as refused:
        response_models.Deleted.model_validate({"deleted": "1", "why": "it is off"})
    assert [error["type"] for error in refused.value.errors()] == ["extra_forbidden"]
