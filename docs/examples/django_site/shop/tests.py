from django.conf import settings
from django.test import TestCase

from .urls import client, flags


class ShopTests(TestCase):
    def setUp(self) -> None:
        settings.STORE.clear()

    def test_flag(self) -> None:
        self.assertContains(self.client.get("/checkout"), "old")
        flags.wait_for(client.set("flags/new-checkout", "on"))
        self.assertContains(self.client.get("/checkout"), "new")

    def test_invoices(self) -> None:
        self.assertContains(self.client.post("/invoices"), "1")
        self.assertContains(self.client.post("/invoices"), "2")
