"""Reads the page of a recording."""

import json
import re


def content_of(page: str) -> dict[str, object]:
    [content] = re.findall(r'<script type="application/json".*?>(.*?)</script>', page)
    return json.loads(content)
