"""Which backups a name or an id means."""

from novacron.orchestration.backups import lineage
from novacron.orchestration.nodes.vm_history.core import FOREVER, ancestors_of
from novacron.vm.backups.index import Backup
from novacron.vm.backups.manifest import Lineage
from novacron.vm.spec import MAX_ANCESTORS, Vm


def backup(vm_id, name, at, cluster=""):
    return Backup(f"{vm_id}{at:08}", vm_id, name, at, {}, cluster=cluster)


def times(source, backups, *vms, cluster="", usable=frozenset()):
    found = lineage.match(backups, source, vms, cluster, usable)
    return [[one.created_at for one in some] for some in found]


def test_the_name_of_an_existing_vm_means_its_own_backups_also_from_before_a_rename():
    backups = [backup("a", "shop", 1), backup("b", "DB", 2), backup("a", "db", 3)]
    assert times("Db", backups, Lineage(id="a", name="db")) == [[1, 3], [2]]
    assert times("db", backups, Lineage(id="new", name="db")) == [[], [2, 3]]


def test_an_ancestors_backups_are_its_heirs_only_until_the_restore():
    backups = [backup("old", "db", 10), backup("new", "db", 5), backup("old", "db", 20)]
    heir = Lineage(id="new", name="db", ancestors={"old": 10})
    # The heir's own backup is the latest, although its clock was behind.
    assert times("db", backups, heir) == [[10, 5], [20]]
    assert times("new", backups, heir) == [[10, 5], []]


def test_a_vm_that_an_older_release_restored_is_known_by_its_instance_id():
    restored = Lineage(id="new", name="db", ancestors=ancestors_of("new", {}, "old"))
    backups = [backup("old", "db", 1), backup("x", "db", 2), backup("old", "db", 3, "production")]
    assert times("db", backups, restored) == [[1], [2, 3]]


def test_the_name_of_a_deleted_vm_prefers_the_backups_of_this_cluster():
    backups = [backup("a", "db", 1, "here"), backup("b", "db", 2, "there")]
    assert times("db", backups, cluster="here") == [[2, 1], []]
    assert times("db", backups, cluster="new") == [[1, 2], []]


def test_a_backup_that_is_chosen_by_id_says_that_it_is_a_namesakes():
    backups, db = [backup("a", "db", 1), backup("b", "db", 2)], Lineage(id="a", name="db")
    chosen = [lineage.match(backups, one.id.upper(), [db], "").backups for one in backups]
    assert [one.namesake for [one] in chosen] == [False, True]
    assert times("b0", backups, db) == [[], []]


def test_a_vm_remembers_its_latest_ancestors():
    vm = Vm(id="0", name="db", memory_bytes=1)
    for number in range(1, 20):
        vm = vm.model_copy(update={"id": str(number), "ancestors": vm.ancestors_of_copy(number)})
    assert list(vm.ancestors) == [str(one) for one in range(19 - MAX_ANCESTORS, 19)]


def test_a_vm_that_is_stored_as_its_own_ancestor_keeps_its_backups():
    switched = Lineage(id="a", name="db", ancestors={"a": FOREVER})
    backups = [backup("a", "db", 1, "main"), backup("a", "db", 2, "dr")]
    assert times("db", backups, switched) == [[1, 2], []]


def test_a_moved_vm_has_its_earlier_backups_for_those_who_may_use_their_project():
    backups = [backup("a", "blog_db", 1), backup("x", "db", 2), backup("a", "shop_db", 3)]
    moved = Lineage(id="a", name="shop_db", ancestors={"x": 2})
    for usable, expected in ((None, [1, 3]), ({"blog", "shop"}, [1, 3]), ({"shop"}, [3])):
        assert times("shop_db", backups, moved, usable=usable) == [expected, []]
    assert times(f"shop_{backups[0].id}", backups, moved, usable=None) == [[], []]
