"""`novacron backup files` and the page's file browser, before a real node and its reader."""

import io
import os
import subprocess
import tarfile
import zipfile

import pytest

from bench.lab.netns import Lab
from guest.file_reader.build import build
from tests.cli.backups.files.test_unpacking import described
from tests.integration.file_visit import PATH, download, fetch_file, open_folder
from tests.integration.test_web_page import browser as browser
from tests.integration.test_web_page import log_in, log_in_as_member, look, visit
from tests.integration.test_web_page_networks import node as node
from tests.integration.test_web_page_sites import sites as sites
from tests.lab.privilege import needs_lab
from tests.vm.backups.repositories import PASSWORD, quick_repository
from tests.waiting import wait_until

pytestmark = [needs_lab, pytest.mark.slow]

HOSTS = b"127.0.0.1 localhost\n"
ODD_NAMES = {
    "<img src=x>": "<img src=x>",
    "`novacron vm list`": "`novacron vm list`",
    "100% a+b #1?&x=%2F": "100% a+b #1?&x=%2F",
    "two  spaces": "two  spaces",
    "\x1b[2J\udcff": "\\x1b[2J\\xff",
    "a\u202etxt.exe": "a\\xe2\\x80\\xaetxt.exe",
}
"""Folders, and how they are shown."""


@pytest.fixture(scope="module", autouse=True)
def reader_guest():
    """Before the node's namespace, which reaches no mirror."""
    build(print)


@pytest.fixture
def tree(node, tmp_path):
    """The files of shop_web, which has a backup and the snapshot ``before``."""
    top = tmp_path / "tree"
    for folder in "many", *(f"etc/{name}" for name in ODD_NAMES):
        (top / folder).mkdir(parents=True)
        (top / folder / "inner").write_bytes(os.fsencode(folder))
    for number in range(1100):
        (top / f"many/{number:04}").write_text(str(number))
    (top / "etc/hosts").write_bytes(HOSTS)
    (top / "etc/hosts").chmod(0o640)
    (top / "etc/twin").hardlink_to(top / "etc/hosts")
    (top / "etc/link").symlink_to("../nowhere")
    with (top / "etc/sparse").open("wb") as sparse:
        sparse.seek(8 << 20)
        sparse.write(b"middle")
        sparse.truncate(16 << 20)
    for path in top.rglob("*"):
        os.utime(path, (1_600_000_000, 1_600_000_000), follow_symlinks=False)
    disk, password = tmp_path / "disk.img", tmp_path / "password"
    subprocess.run(["mke2fs", "-qt", "ext4", "-L", "<b>x", "-d", top, disk, "32M"], check=True)
    password.write_text(PASSWORD)
    vault = str(quick_repository(tmp_path / "vault"))
    node.run("project", "create", "shop")
    node.run("image", "import", str(disk), "--name", "shop_disk")
    node.run("vm", "create", "shop_web", "--image", "shop_disk", "--memory", "64M", "--no-start")
    node.run("backup", "target", "add", "vault", vault, "--password-file", str(password))
    node.run("backup", "create", "shop_web")
    node.run("vm", "snapshot", "shop_web", "before")
    return top


def test_the_command_lists_and_saves_what_the_guest_wrote(node, tree, tmp_path):
    def files(*words, fails=0):
        return node.run("backup", "files", "shop_web", *map(str, words), fails=fails)

    assert files().splitlines()[-1].split()[:3] == ["root", "ext4", "<b>x"]
    listing = files("/etc")
    assert all(f"  {shown}/\n" in listing for shown in ODD_NAMES.values())
    assert "link -> ../nowhere\n" in listing
    assert files("root:/etc/hosts").splitlines()[-1].split()[:3] == ["-rw-r-----", "20", "B"]
    assert len(node.json("backup", "files", "shop_web", "many")["entries"]) == 1101
    assert "did you mean hosts?" in files("/etc/HOSTS", fails=1)
    assert "is a link to ../nowhere" in files("/etc/link/x", fails=1)

    files("/etc/hosts", "--snapshot", "before", "-o", tmp_path / "hosts")
    assert (tmp_path / "hosts").read_bytes() == HOSTS
    assert files("/etc/hosts", "-o", "-") == HOSTS.decode()
    files("/", "-o", tmp_path, "--archive", "zip")
    with zipfile.ZipFile(tmp_path / "files.zip") as archive:
        assert archive.read("files/many/1099") == b"1099"
    piped = subprocess.check_output(node.command("backup", "files", "shop_web", "/many", "-o", "-"))
    with tarfile.open(fileobj=io.BytesIO(piped)) as archive:
        assert len(archive.getnames()) == 1102
    files("/etc", "-o", tmp_path)
    assert described(tmp_path / "etc") == described(tree / "etc")
    assert (tmp_path / "etc/sparse").stat().st_blocks * 512 < 1 << 20


def go_to(browser, path):
    browser.evaluate("document.querySelector('main [name=path]').select()")
    browser.evaluate("document.querySelector('main [name=path]').focus()")
    browser.type(path)
    browser.press("Enter")


def test_a_member_browses_and_downloads_and_a_viewer_cannot(node, tree, browser, tmp_path):
    saved = tmp_path / "downloads"
    log_in(browser, node)
    log_in_as_member(browser, node, "shop")
    visit(browser, "Backups")
    browser.click("vault", "#backup-targets")
    browser.wait_for_text("Browse files", "tbody")
    look(browser, "files-backups")
    browser.click("Browse files")
    browser.wait_for_text("root ext4 <b>x", "main")
    look(browser, "files-volumes")
    open_folder(browser, "root")
    open_folder(browser, "etc")
    browser.wait_for_text("Link to ../nowhere")
    look(browser, "files-folder")
    assert not browser.evaluate("document.querySelector('main :is(img, b, code)')")
    assert download(browser, "Download: hosts", saved / "hosts").read_bytes() == HOSTS
    with tarfile.open(download(browser, "Download folder as tar", saved / "etc.tar")) as archive:
        assert archive.getmember("etc/link").linkname == "../nowhere"
    with zipfile.ZipFile(download(browser, "Download folder as zip", saved / "etc.zip")) as archive:
        assert archive.read("etc/hosts") == HOSTS

    for number, (name, shown) in enumerate(ODD_NAMES.items()):
        open_folder(browser, shown)
        browser.evaluate("window.isOld = true; location.reload()")
        browser.wait("!window.isOld")
        inner = download(browser, "Download: inner", saved / str(number) / "inner")
        assert inner.read_bytes() == os.fsencode(f"etc/{name}")
        browser.click("etc", PATH)

    browser.wait_for_text("Link to")
    go_to(browser, "/many")
    browser.wait_for_text("1–100 of 1101")
    browser.click("Next")
    browser.wait_for_text("101–200 of 1101")
    assert browser.evaluate("document.activeElement.innerText") == "Next"
    browser.press("Enter")
    browser.wait_for_text("201–300 of 1101")
    browser.click("Previous")
    browser.wait_for_text("0100", "tbody")
    look(browser, "files-pages")
    go_to(browser, "many/1050")
    assert download(browser, "Download: 1050", saved / "1050").read_text() == "1050"
    go_to(browser, "/gone")
    browser.wait_for_text("there is no /gone on root", "main [role=alert]")
    look(browser, "files-missing")

    visit(browser, "VMs")
    browser.click("web")
    browser.click("Snapshots")
    assert fetch_file(browser, "root", "/etc/twin", saved) == HOSTS
    place = browser.evaluate("location.hash")
    starting = {"state": "starting", "step": "booting", "disks": {}, "vm_name": "shop_web"}
    browser.mock_response("/saved-files/volumes", starting)
    browser.click("Volumes", PATH)
    browser.wait_for_text("booting…", "main [role=status]")
    look(browser, "files-starting")

    token = node.run("token", "create", "viewer", "--role", "viewer", "--project", "shop")
    browser.evaluate(f"location.hash = {place!r}")
    browser.click("Log out")
    browser.fill("Token", token.strip())
    browser.press("Enter")
    browser.wait_for_text("This view requires the operator role")
    visit(browser, "VMs")
    browser.click("web")
    browser.click("Snapshots")
    browser.wait_for_text("before", "tbody")
    assert "Browse files" not in browser.text("main")
    assert not node.ask("audit?search=forbidden")["records"]


@pytest.fixture
def namespace():
    with Lab() as lab, lab.namespace("host").entered():
        yield


def test_the_files_of_a_sites_copy(namespace, sites, browser, tmp_path):
    main, dr = sites
    top, disk = tmp_path / "tree", tmp_path / "disk.img"
    top.mkdir()
    (top / "hosts").write_bytes(HOSTS)
    subprocess.run(["mke2fs", "-qt", "ext4", "-d", top, disk, "8M"], check=True)
    grants = "--storage", "1G", "--projects", "default", "--networks", "user"
    address = f"127.0.0.1:{dr.settings['sites.port']}"
    token = dr.json("site", "add", "main", *grants, "--advertise", address)["token"]
    main.run("site", "join", "dr", token)
    main.run("image", "import", str(disk), "--name", "disk")
    main.run("vm", "create", "web", "--image", "disk", "--memory", "64M", "--no-start")
    wait_until(lambda: main.ask("site-status")["sites"][0]["reachable"], every=0.2)
    main.run("site", "protect", "web", "--to", "dr")
    wait_until(lambda: any(one["rounds"] for one in dr.ask("site-status")["held"]), every=0.2)

    assert dr.run("backup", "files", "web", "/hosts", "--site-copy", "-o", "-") == HOSTS.decode()
    log_in(browser, dr)
    visit(browser, "Sites")
    browser.click("web", "#site-held")
    assert fetch_file(browser, "root", "/hosts", tmp_path / "latest") == HOSTS
    browser.click("Rounds", PATH)
    browser.wait_for_text("Received", "main table")
    look(browser, "files-rounds")
    browser.click("Browse files", "main table")
    browser.wait_for_text("Files in the copy of web", "h1")
    open_folder(browser, "root")
    assert download(browser, "Download: hosts", tmp_path / "round/hosts").read_bytes() == HOSTS
