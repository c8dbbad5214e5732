#!/bin/sh
# The first process of the guest that writes the disks of written_disks.py. It ends like a power cut.
export PATH=/bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
set -eux
modprobe -a virtio_pci virtio_blk dm_mod fuse
mbr=/dev/vda gpt=/dev/vdb pv=/dev/vdc second=/dev/vdd plain=/dev/vde
size=$((LARGE_MIB + 320))M

printf '%s\n' 'label: dos' ",$size,83" ",$size,7" ',,5' ",$size,c" ',8M,82' | sfdisk -q $mbr
printf '%s\n' 'label: gpt' ",$size" ",$size" ",$size" ',4M' ',4M' ',4M' ',4M' | sfdisk -q $gpt
lvm vgcreate my-vg ${gpt}1 $pv
lvm lvcreate -y -n root-fs -L $size --stripes 2 my-vg
lvm lvcreate -y -n thin-lv -V $size -L $((LARGE_MIB + 100))M --thinpool pool my-vg
# With a path, or the shell would take the applet of BusyBox.
/bin/mke2fs -q -t ext4 -L 'my root' ${mbr}1
/bin/mke2fs -q -t ext4 /dev/my-vg/thin-lv
/bin/mke2fs -q -t ext4 -N 120000 $plain
mkfs.xfs -q -L data /dev/my-vg/root-fs
mkfs.btrfs -q -L pair --data raid0 --metadata raid1 --checksum xxhash ${gpt}2 $second
mkntfs -q --fast -L 'Données 日本' ${mbr}2
mkfs.fat -F 32 -n BOOT ${mbr}5
mkfs.exfat ${gpt}3
mkswap ${mbr}6
# Only the signatures: the reader must refuse these without reading on.
printf 'LUKS\272\276\000\002' >${gpt}4
printf '\353\130\220-FVE-FS-' >${gpt}5
printf '\000\000\000ReFS\000\000\000\000' >${gpt}6

mount_all() {
  mount -t ext4 ${mbr}1 /mnt/ext4
  mount -t ext4 /dev/my-vg/thin-lv /mnt/thin
  mount -t xfs /dev/my-vg/root-fs /mnt/xfs
  mount -t btrfs -o subvolid=5,device=$second ${gpt}2 /mnt/btrfs
  ntfs-3g -o big_writes ${mbr}2 /mnt/ntfs
}

# write_tree VOLUME KIND…: the kinds of names and entries that its file system can hold.
write_tree() {
  tree=/mnt/$1/tree
  shift
  mkdir -p "$tree"
  for kind; do cp -a "/trees/$kind/." "$tree" 2>/dev/null || cp -R "/trees/$kind/." "$tree"; done
  echo start >"$tree/sparse"
  echo middle | dd of="$tree/sparse" bs=1M seek=3 conv=notrunc status=none
  truncate -s 6M "$tree/sparse"
  set +x
  for number in $(seq "$LARGE_MIB"); do
    printf '%015d\n' "$number"
    cat /block
  done | dd of="$tree/large" bs=1M iflag=fullblock status=none
  set -x
}

cd /mnt
mkdir ext4 thin xfs btrfs ntfs fat exfat plain
mount_all
mount -t vfat -o utf8 ${mbr}5 fat
mount -t exfat ${gpt}3 exfat
mount -t ext4 $plain plain
btrfs subvolume create btrfs/tree
btrfs subvolume create btrfs/default
btrfs subvolume set-default btrfs/default
for volume in ext4 thin xfs btrfs; do
  write_tree $volume all links unix
  mkfifo $volume/tree/fifo
  ln $volume/tree/hello.txt $volume/tree/hard-link
done
write_tree ntfs all links windows
write_tree fat all windows
write_tree exfat all windows

mkdir ntfs/server
echo ordinary >ntfs/server/ordinary
touch ntfs/server/deduplicated
setfattr -h -n system.ntfs_reparse_data -v 0x130000800400000001020304 ntfs/server/deduplicated

mkdir plain/many plain/victims
(cd plain/many && seq 100000 | xargs touch)
touch plain/victims/name-in-a-bad-block
cp ext4/tree/hello.txt plain/
{ cat /block /block && echo text-in-a-bad-sector && cat /block; } >plain/torn
truncate -s 1024G plain/vast
ln -s / plain/way-out
mkdir -p "plain/deep/$(seq -s / 260)"
umount ./*

mount_all
# Windows leaves this behind at every shutdown with Fast Startup.
printf 'hibr%04092d' 0 >ntfs/hiberfil.sys
for volume in ext4 thin xfs btrfs ntfs; do
  echo 'only in the journal' | dd of=$volume/late.txt conv=fsync status=none
done
echo 'The disks are written.'
reboot -f -n
