from novacron.cluster.collections.local_copy import REPLICA_FILE, ReplicaFile


def test_loading_leaves_no_file_open_and_saving_still_works(tmp_path):
    writer = ReplicaFile(tmp_path / REPLICA_FILE)
    writer.save({"web": b"1"})
    writer.close()
    replica = ReplicaFile(tmp_path / REPLICA_FILE)
    assert replica.load_records() == {"web": b"1"}
    assert [path.name for path in tmp_path.iterdir()] == [REPLICA_FILE], "an open one has a WAL"
    replica.save({"db": b"2"})
    assert replica.load_records() == {"web": b"1", "db": b"2"}
