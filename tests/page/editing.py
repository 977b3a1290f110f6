"""Steps that a user takes on the page of a node."""

from typing import Any

WRITES = "**/txn?forward"


def press(page: Any, *names: str) -> None:
    for name in names:
        page.get_by_role("button", name=name, exact=True).click()


def save(page: Any, value: str | None = None) -> None:
    if value is not None:
        page.get_by_label("Value", exact=True).fill(value)
    press(page, "Save …", "Yes, save it")


def says(page: Any, words: str, where: str = "#editor") -> None:
    page.locator(where, has_text=words).wait_for()


def is_saved(page: Any) -> None:
    page.locator("#editor").wait_for(state="hidden")
    says(page, ": saved.", "#keys")


def sign_in(page: Any, name: str, password: str) -> None:
    page.get_by_label("Name").fill(name)
    page.get_by_label("Password").fill(password)
    press(page, "Sign in")
    says(page, f"Signed in as {name}", "header")


def rows(page: Any) -> list[list[str]]:
    """Return the name, the label and the value of each listed key."""
    return page.locator("#keys > table tbody tr").evaluate_all(
        """(rows) => rows.map(({ cells: [name, value] }) =>
            [...name.children, value].map((part) => part.textContent))"""
    )
