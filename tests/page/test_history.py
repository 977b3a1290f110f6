"""A key's lasting history on the page of a real node, and undoing a write from it."""

from random import Random

import pytest

from tests.integration.secure import as_tls_admin, secure_directory
from tests.tools.processes import until
from tests.tools.users import add_user

from .conftest import check_appearance
from .editing import WRITES, is_saved, press, rows, save, says, sign_in

__all__ = ["as_tls_admin", "secure_directory"]

pytestmark = pytest.mark.release

MARKUP = "<img src=x onerror=alert(1)>"


def start(processes, name, *options):
    node = processes.start(name, options=options)
    until(lambda: node.ask("PUT", "/kept-prefixes?prefix=flags/").status == 200, "kept")
    return node


@pytest.mark.usefixtures("as_tls_admin")
def test_key_shows_who_changed_what_and_a_write_can_be_undone(
    new_page, processes, secure_directory
):
    rights = {"ann": ["write:flags/", "write:other"], "bob": ["read:flags/"]}
    passwords = {it: add_user(secure_directory, it, rights[it]) for it in rights}
    node = start(processes, "secure", "--secure", str(secure_directory))
    node.set(**{"flags/a": "one\ntwo", "flags/b": "b"})
    node.set(other="not kept")
    page = new_page(f"https://{node.http}/", ignore_https_errors=True)
    sign_in(page, "ann", passwords["ann"])
    says(page, "A history is kept for flags/.", "#keys")
    press(page, "other")
    assert page.locator("#key-history").is_hidden()
    press(page, "Cancel", "flags/a")
    save(page, f"one\n{MARKUP}")
    is_saved(page)

    press(page, "flags/a")
    newest, oldest = map(page.locator("#key-history li").nth, (0, 1))
    says(page, "The history is complete after index")
    assert "ann changed flags/a" in newest.inner_text()
    assert "admin created flags/a" in oldest.inner_text()
    lines = newest.locator(".diff > *").all_text_contents()
    assert lines == ["  one", "- two", f"+ {MARKUP}"]
    oldest.get_by_role("button", name="Undo …").click()
    says(page, "'flags/a' has changed since")
    newest.get_by_role("button", name="Undo …").click()
    says(page, "This changes one key.")
    check_appearance(page, "node-key-history")
    assert node.get("flags/a") == f"one\n{MARKUP}"
    press(page, "Yes, undo it")
    says(page, ": undone.", "#keys")
    assert page.locator("#editor").is_hidden()
    assert rows(page)[0] == ["flags/a", "", "one\ntwo"]
    assert node.get("flags/a") == "one\ntwo"

    press(page, "Sign out")
    sign_in(page, "bob", passwords["bob"])
    press(page, "flags/a")
    page.locator("#key-history li").nth(2).wait_for()
    assert page.locator("#key-history button").count() == 0
    # An erased value leaves a page that is open.
    assert node.ask("DELETE", "/history?key=flags/a").status == 200
    page.locator("#key-history", has_not_text=MARKUP).wait_for()
    page.close()
    page.complaints[:] = [it for it in page.complaints if "status of 4" not in it]


def test_deleted_keys_come_back_once_even_if_the_response_is_lost(new_page, processes):
    node = start(processes, "plain")
    pairs = {"flags/a": "1", "flags/b": "2"}
    node.set(**pairs)
    node.ask("DELETE", "/key?prefix=flags/")
    page = new_page(f"http://{node.http}/")
    page.get_by_label("Keys that begin with").fill("flags/")
    page.get_by_text("History of flags/").click()
    says(page, "127.0.0.1 deleted flags/b", "#keys")
    page.get_by_role("button", name="Undo …").first.click()
    says(page, "This changes 2 keys.", "#keys")
    check_appearance(page, "node-prefix-history")
    page.route(WRITES, lambda route: (route.fetch(), route.abort()), times=1)
    press(page, "Yes, undo it")
    says(page, "Perhaps undone", "#keys")
    press(page, "Yes, undo it")
    says(page, ": undone.", "#keys")
    until(
        lambda: {key: value for key, _, value in rows(page)} == pairs, "both are back"
    )
    page.complaints.clear()

    # Without the added lines a diff is the old value, and likewise the new one.
    random = Random(1)
    for _ in range(200):
        old, new = (random.choices("abc", k=random.randrange(1, 7)) for _ in range(2))
        lines = page.evaluate(DIFF, ["\n".join(old), "\n".join(new)])
        if old != new and "… " not in lines:
            assert [it[2:] for it in lines if it[0] != "+"] == old
            assert [it[2:] for it in lines if it[0] != "-"] == new


def test_diff_shows_changes_late_in_a_long_line_or_far_apart(new_page, processes):
    page = new_page(f"http://{start(processes, 'diffs').http}/")
    long = "x" * 5000
    old, new = page.evaluate(DIFF, [f"{long}old{long}", f"{long}new{long}"])
    assert "xoldx" in old
    assert "xnewx" in new
    middle = "\n".join(map(str, range(1000)))
    lines = page.evaluate(DIFF, [f"a\n{middle}\nb", f"c\n{middle}\nd"])
    assert [it for it in lines if it[0] in "+-"] == ["- a", "+ c", "- b", "+ d"]
    page.close()


def test_open_undo_neither_shows_nor_restores_an_erased_value(new_page, processes):
    node = start(processes, "erasing")
    page = new_page(f"http://{node.http}/")
    for is_refreshed in (True, False):
        key = f"flags/{is_refreshed}"
        node.set(**{"flags/secret": "leaked"})
        node.set(**{key: "1", "flags/secret": "replaced"})
        press(page, key)
        press(page, "Undo …")
        says(page, "leaked")
        if not is_refreshed:
            page.route("**/history?*", lambda route: route.abort())
        assert node.ask("DELETE", "/history?key=flags/secret").status == 200
        if is_refreshed:
            says(page, "Cannot undo")
            assert "leaked" not in page.inner_text("#editor")
        else:
            press(page, "Yes, undo it")
            says(page, "Not undone: cannot undo")
        assert node.get("flags/secret") == "replaced"
        page.keyboard.press("Escape")
    page.close()
    page.complaints.clear()


@pytest.mark.usefixtures("as_tls_admin")
def test_user_is_led_only_to_histories_that_the_user_may_read(
    new_page, processes, secure_directory
):
    rights = {"ann": ["read:flags/a/"], "bob": ["read:flags/", "deny:flags/secret/"]}
    passwords = {it: add_user(secure_directory, it, rights[it]) for it in rights}
    node = start(processes, "partial", "--secure", str(secure_directory))
    node.set(**{"flags/a/1": "1"})
    page = new_page(f"https://{node.http}/", ignore_https_errors=True)
    search = page.get_by_label("Keys that begin with")
    sign_in(page, "ann", passwords["ann"])
    says(page, "A history is kept for flags/a/. Search", "#kept")
    search.fill("flags/a/")
    page.get_by_text("History of flags/a/").click()
    says(page, "admin created flags/a/1", "#keys")

    press(page, "Sign out")
    sign_in(page, "bob", passwords["bob"])
    search.fill("flags/")
    says(page, "Open a key under flags/ to see its history.", "#kept")
    assert page.locator("#prefix-history").is_hidden()
    press(page, "flags/a/1")
    says(page, "admin created flags/a/1")

    press(page, "Close", "Sign out")
    sign_in(page, "admin", (secure_directory / "admin.password").read_text().strip())
    says(page, f"--secure {secure_directory}", "#second")
    page.close()
    page.complaints[:] = [it for it in page.complaints if "status of 401" not in it]


DIFF = """async (values) => {
    const { diff } = await import("./page/diff.js");
    return [...diff(...values).children].map((line) => line.textContent);
}"""
