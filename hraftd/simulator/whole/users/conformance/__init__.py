"""
Tasks that compare every response of a whole API with the manual.

Each task works in *rounds* (:mod:`.rounds`). A round makes random requests one after
another, on keys that nobody else uses, so a plain model can predict every response
exactly. The models (:mod:`.key_model`, :mod:`.etcd_model`) are written from the manual,
and share no code with the product. :mod:`.tasks` chooses a schedule's tasks from these:

- hraftd's API: :mod:`.http_keys`, :mod:`.http_watch`, :mod:`.http_refusals` and
  :mod:`.monitoring`.
- etcd's API: :mod:`.etcd_keys` and :mod:`.etcd_watch`, which use :mod:`.etcd_clients`
  and :mod:`.etcd_wire`.
- The Python client: :mod:`.client_keys`, :mod:`.client_watch` and :mod:`.coordination`,
  sometimes behind a :mod:`.proxy`.
"""
