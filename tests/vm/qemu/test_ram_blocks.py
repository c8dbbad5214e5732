from novacron.units import KIB, MIB
from novacron.vm.qemu.ram_blocks import end_bytes, lay_out


def test_blocks_are_numbered_in_qemus_order_and_begin_at_regions():
    sizes = {"pc.ram": 256 * MIB + 8 * KIB, "a": 128 * MIB, "b": 512 * MIB, "c": 128 * MIB}
    blocks = lay_out(sizes)
    starts = [(block.name, block.offset_bytes / MIB) for block in blocks]
    assert starts == [("b", 0), ("pc.ram", 512), ("a", 770), ("c", 898)]
    assert end_bytes(blocks) == 1026 * MIB


def test_the_main_block_alone_keeps_the_numbering_of_earlier_releases():
    [block] = lay_out({"pc.ram": 64 * MIB + 8 * KIB})
    assert (block.offset_bytes, end_bytes([block])) == (0, 64 * MIB + 8 * KIB)
