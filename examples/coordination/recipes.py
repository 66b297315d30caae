"""The recipes of the manual. `c` is a `Coordination`; test_recipes.py runs them."""

from raft.coordination import GONE


async def report(c, build, database):
    async with c.lock("report") as hold:
        rows = await build()
        hold.check()
        update = "UPDATE report SET rows = ?, fence = ? WHERE fence <= ?"
        database.execute(update, (rows, hold.token, hold.token))
        await c.commit([hold.proof], then=[["set", "report/rows", rows]])


async def register(c, address, serve):
    async with c.lease(seconds=30) as lease:
        await c.set(f"workers/{address}", "ready", lease=lease)
        await serve()


async def lead(c, address, serve):
    await c.election("scheduler").lead(value=address).run(serve)


async def follow(c, connect):
    async for leader in c.election("scheduler").follow():
        connect(leader.value if leader else None)


async def load(c, load_my_part):
    async with c.barrier("load", parties=3):
        await load_my_part()


async def double(c):
    done = False
    while not done:
        entry = await c.get("config/size")
        done, _ = await c.commit(
            [["revision", "config/size", "==", entry.revision]],
            then=[["set", "config/size", entry.value * 2]],
        )
    return await c.counter("doublings").add(1)


async def mirror(c, settings):
    async for change in c.watch("config/", reload=True):
        if change.reset:
            settings.clear()
        for key, value in change.items:
            if value is GONE:
                settings.pop(key, None)
            else:
                settings[key] = value


async def deliver(c, send):
    async with await c.queue("mail").get() as item:  # an exception gives it back
        receipt = await send(item.value)
        await c.commit([item.proof], then=[["set", f"sent/{item.id}", receipt], item.finish])


async def nightly(c):
    job = ["put", "jobs", "report"]
    await c.schedule("nightly", cron="0 3 * * *", zone="Europe/Berlin", operation=job)
