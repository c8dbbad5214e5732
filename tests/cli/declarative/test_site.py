"""Declarative files as people write and save them."""

import json

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from novacron.cli.declarative import keys, values, vm_state
from novacron.cli.declarative.site import read_site
from novacron.cli.stored import ArgumentError
from novacron.placement.processors import LEVELS, expand_model
from novacron.vm.settings import SETTINGS
from tests.cli.conftest import HANG_UP


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    path = tmp_path_factory.mktemp("site") / "site.yaml"

    def read_text(text, encoding="utf-8"):
        path.write_bytes(text.encode(encoding))
        return read_site(str(path))

    return read_text


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_values_mean_what_was_typed(read, encoding):
    text = """\
x-small: &small {cpus: 2, memory: 1G}
VMs:
  - name: 007
    <<: *small
    memory: 1.5 GiB
    restart: no
    protect: Yes
    balancing: Exempt
    On-Node-Loss: WAIT
    description: 1.10
    tags: Prod, 010
    publish: 2222:22
backup_schedules:
  late: {at: 23:30, days: sat-sun}
"""
    site = read(text.replace("\n", "\r\n"), encoding)
    assert vm_state.as_declaration(site.vms["007"]) == {
        "state": "running",
        "cpus": 2,
        "memory": "1536M",
        "restart": "no",
        "protect": True,
        "balancing": "exempt",
        "on_node_loss": "wait",
        "description": "1.10",
        "tags": ["prod", "010"],
        "publish": ["127.0.0.1:2222:22/tcp"],
    }
    assert site.schedules["late"] == {"at": "23:30", "days": ["sat", "sun"]}


@pytest.mark.parametrize(
    ("text", "empty", "only_if_pruning"),
    [
        ("vms: %s", "{}", True),
        ("networks: %s", "{}", True),
        ("vms: {db: {disks: %s}}", "{}", True),
        ("vms: {db: {nics: %s}}", "[]", True),
        ("vms: {db: {tags: %s}}", "[]", False),
        ("vms: {db: {publish: %s}}", "[]", False),
        ("vms: {db: {firewall: {rules: %s}}}", "[]", False),
        ("projects: {shop: {pools: %s}}", "[]", False),
        ("protections: {gold: {map_pool: %s}}", "{}", False),
    ],
)
def test_null_is_not_an_empty_list(tmp_path, text, empty, only_if_pruning):
    def read(value, *, prunes):
        (tmp_path / "site.yaml").write_text(text % value)
        read_site(str(tmp_path / "site.yaml"), prunes=prunes)

    read(empty, prunes=True)
    for null in ("null", '""'):
        with pytest.raises(ArgumentError, match="the value is missing") as refused:
            read(null, prunes=only_if_pruning)
        assert refused.value.why.endswith(f"write {empty}")
        if only_if_pruning:
            read(null, prunes=False)


def test_every_problem_is_reported_with_its_line(read):
    text = """\
vms:
  web:
    memroy: 2G  # did you mean memory
    cpus: 0  # greater than or equal to 1
    memory: 2  # use 2G
    ssh_keys: absent.pub  # no such file
    user_data: hello  # user data
    disks:
      data: {size: 20}  # use 20G
    nics:
      - {ips: 10.0.0.5}  # either a network or a bridge
    firewall:
      rules:
        - allow tcp:22
        - allow 80 from db  # protocol is missing
  WEB: {}  # already in line 2
"""
    with pytest.raises(ArgumentError) as caught:
        read(text)
    assert_marked_lines(text, caught.value.why)


def assert_marked_lines(text, message):
    """Each comment in *text* is part of the problem of its line, and there is no other."""
    marked = [
        (n, line.partition("# ")[2]) for n, line in enumerate(text.split("\n"), 1) if "# " in line
    ]
    problems = [line for line in message.splitlines() if ".yaml:" in line]
    assert len(problems) == len(marked), message
    for (number, words), problem in zip(marked, problems, strict=True):
        assert words in problem.partition(f".yaml:{number}: ")[2], message


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        pytest.param("vms:\xa0\n  a: {}", ":1: this line has a no-break", id="pasted"),
        pytest.param("", "has no vms", id="empty"),
        pytest.param("vms: " + "[" * 10_000, "deeper than 32", id="deep"),
        pytest.param("#" * (2**22 + 1), "exceeds 4 MiB", id="large"),
        pytest.param(
            "x-0: &a0 [a]\n"
            + "".join(f"x-{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(9)),
            "50000 values",
            id="aliases",
        ),
    ],
)
def test_an_unusable_file_is_refused_with_its_cause(read, text, cause):
    with pytest.raises(ArgumentError, match=cause):
        read(text)


@pytest.mark.parametrize(
    "value", [None, "", "x", "-1", "9" * 400, "~x", "\0", [], [[]], [{}], {"a": []}]
)
def test_any_value_of_any_key_is_read_or_refused(read, value):
    def filled(table):
        return {key.name: value for key in table.values()}

    devices = {
        "disks": {"a": filled(keys.DISK)},
        "nics": [filled(keys.NIC)],
        "firewall": filled(keys.FIREWALL),
    }
    for document in (
        {"vms": {"a": filled(keys.VM)}},
        {"vms": {"a": devices, "b": dict.fromkeys([*devices, "user_data_file"], value)}},
        {"project": value, "projects": {"a": filled(keys.PROJECT), "a_b": value}},
        {"networks": {"a": filled(keys.NETWORK)}, "backup_schedules": {"a": filled(keys.SCHEDULE)}},
    ):
        with pytest.raises(ArgumentError, match="nothing was changed"):
            read(json.dumps(document))


@settings(max_examples=50, deadline=None)
@given(
    st.text(' \n\t\x1b\u2028\ufeff#:-|{\\"a1ß😀', max_size=30)
    | st.sampled_from(["null", "~", " a\n\n", "a\r\nb", "a\x85b\n", "0o7"])
)
def test_every_setting_is_read_as_it_was_written(read, description):
    state = json.loads(json.dumps({name: one.default for name, one in SETTINGS.items()}))
    state |= {
        "state": "stopped",
        "cpu_model": "host",
        "description": description,
        "network_bps": 12_345_672,
    }
    text = yaml.dump(
        {"vms": {"a": vm_state.as_declaration(state)}}, Dumper=vm_state._Dumper, allow_unicode=True
    )
    assert read(text).vms["a"] == state


@pytest.mark.parametrize(
    "model", ["auto", "x86-64-v2", "X86-64-v3,+aes", "auto,-avx2", "Haswell,+pcid"]
)
def test_a_cpu_model_equals_its_expansion(model):
    stored = expand_model(model, [{*LEVELS[1], "pcid", "ssbd"}])
    assert values.same_cpu_model(model, stored)
    assert not values.same_cpu_model("x86-64-v4", stored)


def test_only_a_rate_limited_change_is_sent_again(run, node, rest, tmp_path):
    (tmp_path / "site").write_text("networks: {a: {bridge: br0}, b: {bridge: br1}}")
    rest.by_path["/api/v1/cluster/vms"] = (200, {"vms": [], "elsewhere": [], "nodes": []})
    limited = (429, {"detail": "slow down", "key": "api.rate_limit"})
    rest.in_turn["/api/v1/networks"] = [(200, {"networks": []}), limited, (200, {}), (200, HANG_UP)]
    status, out, err = run("--data-dir", str(node.root), "apply", str(tmp_path / "site"), "--json")
    assert [body["name"] for _, body in rest.posted if "name" in body] == ["a", "a", "b"]
    assert [one["done"] for one in json.loads(out)["items"]] == [True, False]
    assert [one["begun"] for one in json.loads(out)["items"]] == [True, True]
    assert (status, "outcome is unknown" in err) == (1, True)
