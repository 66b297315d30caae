"""The batching of requests, which clients and embedded nodes share.

- `request_queues` collects the requests of one reactor turn into batches (`batches`), sends them
  within a congestion window (`window`), and retries them.
- `session_writes` is such a queue for exactly-once writes.
- `pipeline` has the logic of `write_many`, and `iterators` the objects that it returns. Neither
  imports Twisted. `deferred_bulk` has its Deferred, and `slots` collects the outcomes of a chunk.
"""
