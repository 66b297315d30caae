"""The batching of requests, which clients and embedded nodes share.

- `request_queues` collects the requests of one reactor turn into the batches of `batches`, sends
  them within the limit of `window`, and retries them.
- `session_writes` is such a queue for exactly-once writes.
- `pipeline` has the decisions of `write_many`, and `iterators` the objects that its callers get;
  neither imports Twisted. `slots` collects the outcomes of one of its chunks.
"""
