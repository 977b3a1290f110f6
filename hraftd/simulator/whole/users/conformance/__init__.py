"""
Tasks that compare every response of a whole API with the manual.

Each task works in *rounds* (:mod:`.rounds`). A round makes random requests one after
another, on keys that nobody else uses, so a plain model can predict every response
exactly. The models (:mod:`.key_model`, :mod:`.etcd_model`) are written from the manual,
and share no code with the product.
"""
