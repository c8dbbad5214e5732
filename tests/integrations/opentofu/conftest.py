"""A cluster for each file of tests, and workspaces with an administrator's or a member's token."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from bench import programs
from bench.tofu import build_provider
from tests.integrations.opentofu.cluster import Cluster, running_cluster
from tests.integrations.opentofu.workspace import Workspace
from tests.prerequisites import missing_programs, unavailable
from tests.waiting import DEADLINE


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """The file's variable `SIZE` may hold the number of its nodes, and `SETTINGS` further keys."""
    assert request.node.get_closest_marker("slow"), "mark the file slow: `make test` needs no Go"
    if missing := {"etcd", "qemu-img", "qemu-system-x86_64"} & missing_programs().keys():
        unavailable(f"not installed: {', '.join(sorted(missing))}")
    try:
        programs.tofu()
        build_provider()
    except programs.MissingProgramError as error:
        unavailable(str(error))
    start = getattr(request.module, "RUNNING_CLUSTER", running_cluster)
    size, settings = getattr(request.module, "SIZE", 3), getattr(request.module, "SETTINGS", {})
    with start(size, **settings) as running:
        yield running


@pytest.fixture
def new_workspace(
    cluster: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Callable[..., Workspace]:
    """Takes a token, by default an administrator's, and variables of the environment."""

    def create(token: str = "", **variables: str) -> Workspace:
        given = cluster.variables(token or cluster.admin_token) | variables
        return Workspace(tmp_path_factory.mktemp("tofu"), given, 4 * DEADLINE)

    return create


@pytest.fixture
def tofu(new_workspace: Callable[..., Workspace]) -> Workspace:
    return new_workspace()


@pytest.fixture
def member_tofu(cluster: Cluster, new_workspace: Callable[..., Workspace]) -> Workspace:
    return new_workspace(cluster.member_token)
