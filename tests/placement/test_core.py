"""Which host a machine gets, and what is said of the others."""

from hypothesis import given
from hypothesis import strategies as some

from novacron.placement.core import ONLY, ORDER, Fleet
from novacron.placement.hosts import Demands
from tests.placement.hosts import host, need


def chosen(hosts, wanted, **options):
    """Name of the host, and what decided."""
    decision = Fleet(hosts, **options).decide(wanted)
    return decision.best_host and decision.best_host.name, decision.decided_by


def why_not(host, wanted):
    return Fleet([host]).decide(wanted).excluded.get(host.id, "")


def test_of_equal_hosts_the_first_one_is_taken():
    assert chosen([host("a"), host("b")], need()) == ("a", ORDER)


def test_a_host_that_is_in_use_is_filled_before_an_empty_one():
    assert chosen([host("a"), host("b", promised=(4, 4))], need()) == ("b", "fullness")


def test_a_host_whose_processors_are_all_promised_comes_after_an_empty_one():
    assert chosen([host("a", promised=(8, 1)), host("b")], need()) == ("b", "fullness")


def test_where_all_are_too_full_the_least_full_one_is_taken():
    hosts = [host("a", promised=(20, 1)), host("b", promised=(12, 1)), host("c", promised=(13, 1))]
    assert chosen(hosts, need()) == ("b", "fullness")


def test_machines_are_spread_where_hosts_are_not_to_be_filled():
    fleet = Fleet([host("a"), host("b"), host("c")], full=0)
    places = []
    for number in range(6):
        machine = need(f"vm-{number}")
        places.append(fleet.choose(machine))
        fleet.add_vm(machine, places[-1])
    assert places == [0, 1, 2, 0, 1, 2]


def test_no_host_has_room():
    decision = Fleet([host("a", memory=1)]).decide(need(memory=2))
    assert decision.best_host is None
    assert decision.excluded == {
        "id-a": "not enough memory: 2 GiB needed, 1 GiB free",
    }


def test_there_are_no_hosts():
    assert Fleet([]).choose(need()) is None
    assert Fleet([]).decide(need()).candidates == []


def test_the_only_host_with_room():
    assert chosen([host("a", memory=1), host("b")], need(memory=2)) == ("b", ONLY)


def test_each_excluded_host_has_its_reason():
    assert why_not(host("a", cpus=1, limit=2), need(cpus=3)) == "not enough vCPUs: 3 needed, 2 free"
    assert why_not(host("a", barred="cordoned"), need()) == "cordoned"
    assert why_not(host("a"), need(demands=Demands(on="b"))) == "the VM is tied to another node"
    assert (
        why_not(
            host("a", features={"avx"}), need(demands=Demands(features=frozenset({"avx", "avx2"})))
        )
        == "the host CPU lacks avx2"
    )
    rack = Demands(labels=frozenset({("rack", "2")}))
    assert why_not(host("a", labels={"rack": "1"}), need(demands=rack)) == "label rack is 1, not 2"
    assert why_not(host("a"), need(demands=rack)) == "label rack is not set, not 2"


def test_space_is_looked_for_in_the_pool_that_the_disk_is_for():
    wanted = need(amounts={"disk:fast": 2**30})
    assert why_not(host("a"), wanted) == "the node has no pool fast"
    assert (
        why_not(host("a", free={"disk:fast": 2**20}), wanted)
        == "pool fast is too full: 1 GiB needed, 1 MiB free"
    )
    assert why_not(host("a", free={"disk:fast": 2**31}), wanted) == ""


def test_a_host_without_enough_of_its_network_is_excluded():
    wanted = need(amounts={"network_bps": 2e9})
    assert (
        why_not(host("a", free={"network_bps": 1e9}), wanted)
        == "not enough bandwidth: 2000 Mbit/s needed, 1000 free"
    )


def test_a_machine_keeps_away_from_another_one():
    web = host("a", vms={"web": frozenset()})
    assert chosen([web, host("b")], need(away={"web"})) == ("b", ONLY)
    assert (
        why_not(web, need(away={"web"})) == "db has an anti-affinity rule against web on this node"
    )


def test_a_machine_that_keeps_away_is_left_alone():
    web = host("a", vms={"web": frozenset({"db"})})
    assert chosen([web, host("b")], need()) == ("b", ONLY)
    assert why_not(web, need()) == "web on this node has an anti-affinity rule against db"


def test_two_that_keep_away_from_a_third_leave_one_after_the_other():
    fleet = Fleet([host("a")])
    first, second = need("x", away={"db"}), need("y", away={"db"})
    for one in (first, second):
        fleet.add_vm(one, 0)
    fleet.remove_vm(first, 0)
    assert fleet.choose(need("db")) is None
    fleet.remove_vm(second, 0)
    assert fleet.choose(need("db")) == 0


def test_a_machine_goes_to_the_one_that_it_works_with():
    hosts = [host("a"), host("b", vms={"web": frozenset()})]
    assert chosen(hosts, need(near={"web"})) == ("b", "distance")


def test_where_there_is_no_room_beside_it_the_nearest_host_is_taken():
    far, near = {"id-c": 0.2}, {"id-c": 0.01}
    hosts = [
        host("a", links=far),
        host("b", links=near),
        host("c", memory=1, vms={"web": frozenset()}),
        host("d"),
    ]
    assert chosen(hosts, need(memory=2, near={"web"})) == ("b", "distance")


def test_a_fast_network_is_worth_a_longer_way():
    web = host("a", memory=1, vms={"web": frozenset()}, links={"id-b": 0.001, "id-c": 0.003})
    slow, fast = host("b", link_bps=1e9), host("c", link_bps=1e10)
    assert chosen([web, slow, fast], need(memory=2, near={"web"})) == ("c", "distance")


def test_where_it_does_not_matter_for_now_machines_are_not_apart():
    web = host("a", vms={"web": frozenset({"db"})})
    assert chosen([web], need(away={"web"}, apart=False)) == ("a", ONLY)


def test_of_equal_hosts_the_one_with_the_image_is_taken():
    hosts = [host("a"), host("b", data={"debian"})]
    assert chosen(hosts, need(data={"debian": 2**30})) == ("b", "fetching")


def test_what_came_and_went_leaves_a_host_as_it_was():
    fleet = Fleet([host("a", memory=2)])
    machine = need(memory=2, away={"web"})
    fleet.add_vm(machine, 0)
    assert fleet.choose(need("other", memory=1)) is None
    fleet.remove_vm(machine, 0)
    assert fleet.choose(need("web", memory=2)) == 0


_HOSTS = some.lists(
    some.builds(
        lambda cpus, used, memory, data, apart: host(
            "h",
            cpus,
            16,
            promised=(used, memory),
            data=data,
            vms={"web": frozenset(apart)},
            links={"id-h": 0.1},
        ),
        some.integers(1, 16),
        some.integers(0, 40),
        some.integers(0, 16),
        some.sets(some.sampled_from(["debian"])),
        some.sets(some.sampled_from(["db", "other"])),
    ),
    max_size=6,
)


@given(_HOSTS, some.integers(1, 8), some.integers(1, 8), some.sampled_from([0, 0.5, 1]))
def test_the_quick_choice_is_the_first_candidate(hosts, cpus, memory, full):
    hosts = [one._replace(id=str(number)) for number, one in enumerate(hosts)]
    fleet = Fleet(hosts, full=full)
    wanted = need(cpus=cpus, memory=memory, near={"web"}, data={"debian": 5})
    decision = fleet.decide(wanted)
    choice = fleet.choose(wanted)
    assert decision.best_host == (None if choice is None else hosts[choice])
    assert [hosts[index] for index in fleet.rank(wanted)] == [c.host for c in decision.candidates]
    assert len(decision.candidates) + len(decision.excluded) == len(hosts)
    assert all(decision.excluded.values())
