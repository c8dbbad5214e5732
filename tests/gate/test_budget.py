"""Which slow tests a change runs if it reaches more than the budget holds."""

from hypothesis import given
from hypothesis import strategies as st

from tests.gate.budget import SEEDS, choose, cost

DISK, WIRE = "novacron/vm/storage/disk.py", "novacron/dwcp/wire.py"


def kept(distances, seconds, **costs):
    """Nothing has waited here, so nearness alone decides."""
    tests = {f"tests/{name}.py": reached for name, reached in distances.items()}
    recorded = {f"tests/{name}.py": cost for name, cost in costs.items()}
    cheap = {test: 0 for test, own in recorded.items() if not own}
    chosen = choose(tests, cheap, recorded, seconds)
    return {name for name in distances if f"tests/{name}.py" in chosen}


def waiting(chosen):
    return {test for test, reason in chosen.items() if reason == "waited longest"}


def test_nothing_is_left_out_within_the_budget():
    assert kept({"a": {DISK: 9}, "b": {DISK: 1}}, 30, a=20, b=10) == {"a", "b"}


def test_the_tests_of_the_same_folder_come_first_and_then_those_with_fewer_steps():
    distances = {"far": {DISK: 5}, "near": {DISK: 2}, "vm/storage/test_own": {DISK: 7}}
    assert kept(distances, 10) == {"vm/storage/test_own"}
    assert kept(distances, 20) == {"vm/storage/test_own", "near"}


def test_a_test_that_does_not_fit_leaves_room_for_a_cheaper_one():
    assert kept({"dear": {DISK: 1}, "cheap": {DISK: 2}}, 50, dear=51, cheap=50) == {"cheap"}


def test_each_changed_file_gets_a_test_before_any_gets_a_second():
    distances = {"a": {DISK: 1}, "b": {DISK: 2}, "c": {WIRE: 9}, "quick": {WIRE: 1}}
    assert kept(distances, 20, quick=0) == {"a", "c", "quick"}


def test_a_changed_test_always_runs_and_leaves_half_of_the_budget():
    distances = {"new": {"tests/new.py": 0}, "a": {DISK: 1}, "b": {DISK: 2}}
    assert kept(distances, 20, new=500) == {"new", "a"}


def test_cheap_files_and_the_seeds_run_although_the_change_does_not_reach_them():
    costs = {"tests/cheap.py": 2.0, "tests/dear.py": 2.1, SEEDS: 90}
    chosen = choose({}, dict.fromkeys([*costs, "tests/unrecorded.py"], 1), costs)
    assert chosen == {"tests/cheap.py": "cheap", SEEDS: "always"}


def test_the_oldest_pass_goes_before_the_nearest_test_unless_the_change_does_not_reach_it():
    distances = {"tests/near.py": {DISK: 1}, "tests/old.py": {DISK: 9}}
    waited = {"tests/near.py": 0, "tests/old.py": 5, "tests/unaffected.py": 9}
    assert choose(distances, waited, {}, 10) == {"tests/old.py": "waited longest"}


def test_the_waiting_take_an_eighth_and_the_nearest_the_rest():
    distances = {f"tests/{number:02}.py": {DISK: number} for number in range(40)}
    waited = {test: reached[DISK] for test, reached in distances.items()}
    chosen = choose(distances, waited, {}, 160)
    assert waiting(chosen) == {"tests/38.py", "tests/39.py"}
    assert chosen.keys() - waiting(chosen) == {f"tests/{number:02}.py" for number in range(14)}


FILES = st.lists(st.tuples(st.integers(0, 400), st.integers(0, 3)), min_size=1, max_size=30)


def table(files):
    """Return the distances, ages and costs of the seeds and of *files*, which all reach DISK."""
    named = {f"tests/{number}.py": file for number, file in enumerate(files)} | {SEEDS: (90, 0)}
    ages, costs = ({test: file[at] for test, file in named.items()} for at in (1, 0))
    return {test: {DISK: 1} for test in named}, ages, costs


@given(FILES, st.integers(0, 1000))
def test_every_affected_file_has_its_turn_although_plain_runs_record_nothing(files, first):
    distances, ages, costs = table(files)
    ran = set()
    for commits in range(first, first + len(files)):
        ran.update(choose(distances, {test: age + commits for test, age in ages.items()}, costs))
    assert ran == distances.keys()


@given(FILES, st.sets(st.integers(0, 29)))
def test_all_that_runs_comes_out_of_the_one_budget(files, edited):
    distances, ages, costs = table(files)
    changed = {f"tests/{number}.py" for number in edited} & distances.keys()
    chosen = choose(distances | {test: {test: 0} for test in changed}, ages, costs)
    assert chosen.keys() >= {SEEDS, *changed}
    assert cost(chosen, costs) <= max(1200, cost(changed, costs) + 600)
