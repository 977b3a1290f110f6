"""The keys of etcd's clients on the page of a real node."""

import pytest

from tests.etcd_api import b64
from tests.integration.etcd_users import enabling
from tests.integration.secure import as_tls_admin, secure_directory
from tests.tools.etcd_json import call
from tests.tools.processes import command, until
from tests.tools.users import add_user

from .conftest import check_appearance
from .editing import press, rows, save, says, sign_in

__all__ = ["as_tls_admin", "secure_directory"]

pytestmark = pytest.mark.release


def lists(page, names):
    until(lambda: [name for name, *_ in rows(page)] == names, f"it lists {names}")


def test_real_names_values_and_leases_are_shown_to_root_and_to_a_role(
    new_page, processes
):
    node = processes.prepare("roles")
    client, peer = f"http://{node.http}", f"http://{node.raft}"
    node.line = [
        *(command("hraftd-etcd"), "--name=roles", f"--initial-cluster=roles={peer}"),
        *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
    ]
    until(node.start().leads, "it leads")
    node.set(**{"alice/é": "own", "etcd/mine": "own"})
    lease = call(node, "lease/grant", {"TTL": 1800, "ID": 0xABC})["ID"]
    call(node, "kv/put", {"key": "alice/é", "value": "lent é", "lease": lease})
    call(node, "kv/put", {"key": "bob/1", "value": "hidden"})
    call(node, "kv/put", {"key": "single", "value": ""})
    call(node, "kv/put", {"key": "single2", "value": "hidden"})
    # The name is alice/ and the byte 0xff, and the value is 0x00 0xfe.
    node.ask("POST", "/v3/kv/put", {"key": "YWxpY2Uv/w==", "value": "AP4="})
    *calls, enable = enabling("alice", "alice/")
    single = {"name": "alice", "perm": {"permType": "READ", "key": b64("single")}}
    for path, fields in (*calls, ("auth/role/grant", single), enable):
        assert node.ask("POST", f"/v3/{path}", fields).status == 200

    page = new_page(f"http://{node.http}/")
    sign_in(page, "alice", "alice")
    lists(page, ["alice/é", r"alice/\xff", "single"])
    assert rows(page)[:2] == [
        ["alice/é", "etcd, leased", "lent é"],
        [r"alice/\xff", "etcd", r"\u{0}\xfe"],
    ]
    check_appearance(page, "node-etcd")
    press(page, "alice/é")
    says(page, "It has the lease 0000000000000abc. It expires in")
    assert page.locator("#editor button:visible").all_inner_texts() == ["Close"]
    press(page, "Close")
    search = page.get_by_label("Keys that begin with")
    search.fill("etcd/key/alice/é")
    lists(page, ["alice/é"])
    search.fill(r"alice/\xff")
    lists(page, [r"alice/\xff"])
    search.fill("bob/")
    says(page, "There are no such keys that you may read.", "#keys")

    search.fill("")
    etcd = ["alice/é", r"alice/\xff", "bob/1", "single", "single2"]
    login = {"name": "root", "password": "root"}
    token = node.ask("POST", "/v3/auth/authenticate", login).content["token"]
    disable = f"http://{node.http}/v3/auth/disable"
    assert page.request.post(disable, data={}, headers={"Authorization": token}).ok
    lists(page, ["alice/é", "etcd/mine", *etcd])
    assert page.inner_text("#user") == ""
    assert node.ask("POST", "/v3/auth/enable", {}).status == 200
    lists(page, ["alice/é", r"alice/\xff", "single"])

    press(page, "Sign out")
    sign_in(page, "root", "root")
    lists(page, ["alice/é", "etcd/mine", *etcd])
    press(page, "New key")
    page.get_by_label("Key", exact=True).fill("etcd/key/bob/2")
    press(page, "Save …")
    says(page, "This name is reserved")
    page.get_by_label("Key", exact=True).fill("bob/2")
    save(page, "own")
    says(page, "bob/2: saved.", "#keys")
    # The browser logs the refusal that leads to the sign-in form.
    assert all("401" in said for said in page.complaints)
    page.complaints.clear()


@pytest.mark.usefixtures("as_tls_admin")
def test_pages_lead_through_both_kinds_of_key_and_around_a_denied_prefix(
    new_page, processes, secure_directory
):
    rights = ["read:app/", "read:etcd/", "deny:etcd/key/app/05", "deny:etcd/key/é"]
    password = add_user(secure_directory, "ann", rights)
    node = processes.start("denied", options=("--secure", str(secure_directory)))
    until(node.leads, "it leads")
    names = [f"app/{number:03}" for number in range(120)]
    node.set(**dict.fromkeys(names[:100], "own"))
    puts = [{"request_put": {"key": key, "value": "v"}} for key in (*names, "é", "ü")]
    call(node, "kv/txn", {"success": puts})
    page = new_page(f"https://{node.http}/", ignore_https_errors=True)
    sign_in(page, "ann", password)
    readable = [name for name in names if not name.startswith("app/05")]
    lists(page, names[:100])
    press(page, "Next")
    lists(page, readable[:100])
    press(page, "Next")
    lists(page, [*readable[100:], "ü"])
    assert all("401" in said for said in page.complaints)
    page.complaints.clear()


def test_open_key_shows_its_ttl_among_many_leases(new_page, processes):
    node = processes.start("leases")
    until(node.leads, "it leads")
    for number in range(12):
        lease = call(node, "lease/grant", {"TTL": 1800})["ID"]
        call(node, "kv/put", {"key": f"{number:02}", "value": "v", "lease": lease})
    page = new_page(f"http://{node.http}/")
    page.get_by_role("button", name="11", exact=True).wait_for()
    # Each listing refreshes the open key too. Without timers, this is the last one.
    with page.expect_request("**/key?*"):
        page.evaluate("() => { window.setTimeout = () => 0; }")
        node.set(other="1")
    press(page, "11")
    says(page, "It expires in")
    page.close()
