/**
 * The chain of generations under every order of steps of the processes that compete for it; see `modelWorld.ts`.
 */
import { assert, describe, it } from "@effect/vitest"
import { Effect, type FileSystem, Option, PlatformError } from "effect"
import * as RecentlyReleased from "../../../src/backends/file/recentlyReleased.ts"
import { sized } from "../../support/size.ts"
import { death, type Event, everyOrder, pass, randomOrders, type Scenario, setWall } from "./explore.ts"
import { directory, ttl, Violation, World } from "./modelWorld.ts"

const enough = 2 * ttl + 200

/** When all is over and every lease has ended, whoever asks gets the lock, with a larger token, and little is left. */
const staysUsable = (world: World) => () => {
  for (const trust of [...world.trusts.values()]) if (!world.dead.has(trust.process)) world.trusts.delete(trust.process)
  const late = world.process("Z")
  for (let round = 0; round < 3 && !world.trusts.has("Z"); round++) {
    world.pass(enough)
    world.start("Z", late.acquire)
    world.settle("Z")
  }
  const token = world.trusts.get("Z")?.token
  if (token === undefined) throw new Violation(`nobody can take the lock any more: ${world.names()}`)
  for (const other of world.tokens) {
    if (other > token) throw new Violation(`token ${token} came after ${other}`)
  }
  world.start("Z", late.release)
  world.settle("Z")
  world.start("Z", late.acquire)
  world.settle("Z")
  if (world.names().length > 1) throw new Violation(`names are left: ${world.names()}`)
}

const scenario =
  (
    set: (world: World) => ReadonlyArray<Event> | void,
    atEnd?: (world: World) => void
  ) =>
  (): Scenario => {
    const world = new World()
    const events = set(world) ?? []
    const usable = staysUsable(world)
    return {
      world,
      events,
      atEnd: () => {
        atEnd?.(world)
        usable()
      }
    }
  }

type Bend = (fs: FileSystem.FileSystem) => FileSystem.FileSystem
const straight: Bend = (fs) => fs

/** A process that has the lock; its lease ends in `left` milliseconds. */
const holder = (world: World, name: string, left: number, bend: Bend = straight, bootId?: string) => {
  const process = world.process(name, bend, bootId)
  world.start(name, process.acquire)
  world.settle(name)
  assert(world.trusts.has(name), world.log.join("\n"))
  world.pass(ttl - left)
  return process
}

/** A process that takes the lock again without looking first. */
const regular = (world: World, name: string) => {
  const process = world.process(name)
  for (const verb of [process.acquire, process.release, process.acquire, process.release]) {
    world.start(name, verb)
    world.settle(name)
  }
  assert(RecentlyReleased.take(new Map(process.store.released), directory, world.stamp) !== undefined)
  return process
}

/** A process whose attempt was granted, and which never got the answer. */
const unanswered = (world: World, name: string, left: number) => {
  const process = holder(world, name, left)
  world.trusts.delete(name)
  world.tokens.clear()
  return process
}

const takers = (world: World, ...names: ReadonlyArray<string>) => {
  for (const name of names) world.start(name, world.process(name).acquire)
}

/** Every order of so few switches, of which there are more than `least`; a sample has those of one switch less. */
const ordersOf = (make: () => Scenario, switches: number, least = 0) => {
  const runs = everyOrder(make, sized({ whole: switches, sample: switches - 1 }))
  assert.isAbove(runs, sized({ whole: least, sample: 3 }))
}

/** Random orders beyond those; a sample is a hundredth. */
const someOrders = (make: () => Scenario, runs: number, seed: number) =>
  randomOrders(make, sized({ whole: runs, sample: Math.ceil(runs / 100) }), seed)

/** A taker, and another process that takes and gives back the same lock several times meanwhile. */
const oldListing = (bend: Bend) =>
  scenario((world) => {
    const first = holder(world, "H", ttl)
    world.start("H", first.release)
    world.settle("H")
    world.start("A", world.process("A", bend).acquire)
    const other = world.process("B")
    const round = Effect.andThen(other.acquire, other.release)
    world.start("B", round.pipe(Effect.andThen(round), Effect.andThen(round), Effect.andThen(other.acquire)))
  })

/** A listing that takes its time: what is added or removed meanwhile is not in it. */
const torn: Bend = (fs) => ({
  ...fs,
  readDirectory: (path) =>
    Effect.flatMap(
      fs.readDirectory(path),
      (first) => Effect.map(fs.readDirectory(path), (second) => first.filter((name) => second.includes(name)))
    )
})

/** One who asks again at the moment its unknown lease expires and then renews, and a taker, while the clock is set back. */
const clockSetBack = (bend: Bend) =>
  scenario((world) => {
    const { acquire, renew } = unanswered(world, "H", 1)
    world.start("H", Effect.andThen(acquire, renew))
    world.start("A", world.process("A", bend).acquire)
    return [pass(2), setWall(-500)]
  })

/** A holder whose times can't be compared with those of the others. */
const stranger = (world: World, left = ttl) => holder(world, "H", left, straight, "another")

/** Processes that look once each, one after another. */
const lookers = (world: World, names: string, bend: Bend = straight) =>
  [...names].map((name) => world.process(name, bend)).reduce<Effect.Effect<unknown, unknown>>(
    (before, { acquire }) => Effect.andThen(before, acquire),
    Effect.void
  )

/** The clocks of this machine are set forward, not those of whoever has the lock. */
const setForwardHere = (by: number): Event => {
  const { happen, ...event } = setWall(by)
  return {
    ...event,
    happen: (world) => {
      happen(world)
      for (const [name, trust] of world.trusts) {
        world.trusts.set(name, { ...trust, sentAt: { ...trust.sentAt, wall: trust.sentAt.wall + by } })
      }
    }
  }
}

/** A stranger who renews, and processes that look once each. */
const seenByMany = (bend: Bend) =>
  scenario((world) => {
    const { renew } = stranger(world)
    world.start("H", Effect.andThen(renew, renew))
    world.start("A", lookers(world, "ABC", bend))
    world.start("D", lookers(world, "DE", bend))
    return [pass(500), pass(ttl - 380)]
  })

/** The same, without renewals, while the clock is set forward between looks. */
const seenAcrossStep = (bend: Bend) =>
  scenario((world) => {
    stranger(world)
    world.start("A", lookers(world, "ABC", bend))
    return [setForwardHere(2 * ttl), pass(ttl / 2)]
  })

/** One fresh process looks; a ttl later another gets the lock. */
const isTakenByTheSecondLook = (world: World) => {
  if (world.trusting.length > 0) return
  for (const name of ["X", "Y"]) {
    const { acquire } = world.process(name)
    world.start(name, acquire)
    world.settle(name)
    if (world.trusts.has(name)) return
    world.pass(ttl + 51)
  }
  throw new Violation(`the second look did not get the lock: ${world.names()}`)
}

/** A disk that fails once a name was linked: the next listing, and the removal that follows it. */
const failing: Bend = (fs) => {
  let linked = false
  let failures = 2
  const fail = <A>(self: Effect.Effect<A, PlatformError.PlatformError>) =>
    Effect.suspend(() => linked && failures-- > 0 ? Effect.fail(broken) : self)
  return {
    ...fs,
    link: (from, to) =>
      Effect.map(fs.link(from, to), () => {
        linked = true
      }),
    readDirectory: (path) => fail(fs.readDirectory(path)),
    remove: (path) => path.startsWith(directory) ? fail(fs.remove(path)) : fs.remove(path)
  }
}
const unknownBoot = JSON.stringify({ boot: "", millis: 0 })
const broken = PlatformError.systemError({
  _tag: "Unknown",
  module: "FileSystem",
  method: "model",
  cause: { code: "EIO" }
})

describe("at most one process trusts the lock, in every order of", () => {
  it("two who take a lock that never was", () => {
    assert.isAbove(
      everyOrder(scenario((world) => takers(world, "A", "B"), (world) => assert.strictEqual(world.trusts.size, 1))),
      10
    )
  })

  it("two who take a released lock, and a third who reads an old directory", () => {
    const make = scenario((world) => {
      const first = holder(world, "H", ttl)
      world.start("H", first.release)
      world.settle("H")
      takers(world, "A", "B", "C")
    })
    ordersOf(make, 3, 500)
    someOrders(make, 3000, 1)
  })

  it("a taker that sleeps on an old listing, while another takes and releases again and again", () => {
    ordersOf(oldListing(straight), 2, 50)
    someOrders(oldListing(straight), 2000, 7)
  })

  it("a taker and a holder whose listings take their time, while another takes and releases again and again", () => {
    ordersOf(oldListing(torn), 2, 50)
    someOrders(oldListing(torn), 2000, 12)
    const make = scenario((world) => {
      const first = holder(world, "H", 1, torn)
      world.start("H", Effect.andThen(first.renew, first.release))
      for (const name of ["A", "B"]) world.start(name, world.process(name, torn).acquire)
      return [pass(2)]
    })
    ordersOf(make, 2)
    someOrders(make, 3000, 13)
  })

  it("two who released, and take again without looking first, while others take and release", () => {
    const make = scenario((world) => {
      for (const name of ["A", "B"]) {
        const { acquire, release } = regular(world, name)
        world.start(name, Effect.andThen(acquire, Effect.andThen(release, acquire)))
      }
      world.start("C", Effect.andThen(world.process("C").acquire, world.process("C").release))
    })
    ordersOf(make, 2, 100)
    someOrders(make, 3000, 11)
  })

  it("one who takes again without looking first, while the directory is deleted and the clock set back", () => {
    const make = scenario((world) => {
      const { acquire } = regular(world, "A")
      world.disk.directories.delete(directory)
      world.pass(-5)
      world.tokens.clear()
      world.start("A", acquire)
      takers(world, "B")
    })
    ordersOf(make, 3, 50)
  })

  it("two who take a released lock where the kernel's time is a ttl and more behind the clock", () => {
    const make = scenario((world) => {
      const first = holder(world, "H", ttl)
      world.start("H", first.release)
      world.settle("H")
      world.kernelLag = 2 * ttl
      takers(world, "A", "B")
    }, (world) => assert.strictEqual(world.trusting.length, 1))
    ordersOf(make, 4, 500)
  })

  it("two who take over an expired lease", () => {
    const make = scenario((world) => {
      holder(world, "H", 0)
      takers(world, "A", "B")
    }, (world) => assert.strictEqual(world.trusting.length, 1))
    ordersOf(make, 4, 500)
  })

  it("two who take over from a dead process long before its ttl", () => {
    const make = scenario((world) => {
      holder(world, "H", ttl)
      world.dead.add("H")
      takers(world, "A", "B")
    }, (world) => assert.strictEqual(world.trusting.length, 1))
    ordersOf(make, 4, 500)
  })

  for (const left of [0, 1, 3]) {
    it(`a taker, and a holder who renews ${left} ms before its lease ends`, () => {
      const make = scenario((world) => {
        world.start("H", holder(world, "H", left).renew)
        takers(world, "A")
        return [pass(1), pass(2)]
      })
      ordersOf(make, 2, 100)
      someOrders(make, 2000, 8)
    })

    it(`a taker, and one who asks again ${left} ms before its unknown lease ends`, () => {
      const make = scenario((world) => {
        world.start("H", unanswered(world, "H", left).acquire)
        takers(world, "A")
        return [pass(1), pass(2)]
      })
      ordersOf(make, 2, 100)
      someOrders(make, 2000, 9)
    })
  }

  it("a taker who dies between any two steps, one who asks again, and the next taker", () => {
    const make = scenario((world) => {
      world.start("H", unanswered(world, "H", 1).acquire)
      takers(world, "A", "B")
      return [death("A"), pass(1), pass(ttl)]
    })
    ordersOf(make, 2)
    someOrders(make, 5000, 2)
  })

  it("a holder who renews and then releases, an operator who breaks it, and two takers", () => {
    for (const now of [true, false]) {
      const make = scenario((world) => {
        const process = holder(world, "H", 2)
        // A break with `now` may overlap the holder that it breaks: from then on only the others count.
        if (now) world.trusts.delete("H")
        else world.start("H", Effect.andThen(process.renew, process.release))
        world.start("O", world.process("O").breakLock(process.ownerId, now))
        takers(world, "A", "B")
        return [pass(3), death("A")]
      })
      ordersOf(make, 2)
      someOrders(make, 2000, 3)
    }
  })

  it("a wall clock that is set back, a holder who renews, and takers who watch", () => {
    const make = scenario((world) => {
      const process = holder(world, "H", ttl)
      world.wall -= 10_000
      const watchers = ["A", "B"].map((name) => world.process(name))
      for (const { acquire, name } of watchers) {
        world.start(name, acquire)
        world.settle(name)
      }
      world.pass(ttl + 51)
      for (const { acquire, name } of watchers) world.start(name, acquire)
      world.start("H", process.renew)
      return [pass(1), death("A")]
    })
    ordersOf(make, 2)
    someOrders(make, 3000, 4)
  })

  it("a wall clock that is set back by as much as has passed since the last renewal, and takers who watch", () => {
    const make = scenario((world) => {
      const since = ttl / 2
      const { renew } = stranger(world, ttl - since)
      world.wall -= 2 * since
      const watchers = ["A", "B"].map((name) => world.process(name))
      for (const { acquire, name } of watchers) {
        world.start(name, acquire)
        world.settle(name)
      }
      // By the clock that was set, it is the moment of the last renewal again.
      world.pass(since)
      world.start("H", renew)
      world.settle("H")
      world.pass(ttl + 51 - since)
      for (const { acquire, name } of watchers) world.start(name, acquire)
    })
    ordersOf(make, 2)
  })

  it("a holder, and a look that began while the wall clock was ahead", () => {
    const world = new World()
    holder(world, "H", ttl)
    world.wall += 2 * ttl
    world.start("A", world.process("A").acquire)
    world.step("A")
    world.wall -= 2 * ttl
    world.settle("A")
    assert.deepStrictEqual(world.trusting, ["H"])
  })

  it("a wall clock that is set back while one asks again and another takes over", () => {
    ordersOf(clockSetBack(straight), 3)
    someOrders(clockSetBack(straight), 3000, 5)
  })

  it("a wall clock that is set back while one asks again, and a taker whose disk fails between two tries", () => {
    const make = scenario((world) => {
      world.start("H", unanswered(world, "H", 1).acquire)
      const { acquire } = world.process("A", failing)
      const untilAnswered: typeof acquire = Effect.catch(acquire, () => untilAnswered)
      world.start("A", Effect.andThen(untilAnswered, untilAnswered))
      return [pass(2), setWall(-500)]
    })
    ordersOf(make, 2)
    someOrders(make, 3000, 10)
  })

  it("a wall clock that is set at any moment, one who asks again, and takers of whom one dies", () => {
    for (const by of [-500, -2 * ttl]) {
      someOrders(
        scenario((world) => {
          world.start("H", unanswered(world, "H", 1).acquire)
          takers(world, "A", "B")
          return [pass(2), setWall(by), death("A"), pass(ttl)]
        }),
        3000,
        5
      )
    }
  })

  it("a lock directory that is deleted under its holder, who renews, and takers", () => {
    const make = scenario((world) => {
      world.start("H", holder(world, "H", ttl).renew)
      takers(world, "A", "B")
      let deleted = false
      return [{
        name: "the directory is deleted",
        isPossible: () => !deleted,
        // Who deletes it takes the lock away from whoever has it, as who breaks it does.
        happen: () => {
          deleted = true
          world.disk.directories.delete(directory)
          world.trusts.clear()
          world.pass(1)
        }
      }]
    })
    ordersOf(make, 2)
    someOrders(make, 3000, 6)
  })
})

describe("at most one process trusts a lock that is pruned, in every order of", () => {
  it("its removal, one who takes it without looking first and renews, and one who looks", () => {
    const make = scenario((world) => {
      const { acquire, release, renew } = regular(world, "A")
      world.pass(5)
      world.start("P", world.process("P").prune)
      world.start("A", Effect.andThen(acquire, Effect.andThen(renew, Effect.andThen(release, acquire))))
      takers(world, "B")
      return [pass(2), death("P")]
    })
    ordersOf(make, 2, 200)
    someOrders(make, 5000, 31)
  })

  it("two removals, and two who take it over from one who died", () => {
    const make = scenario((world) => {
      holder(world, "H", 0)
      world.pass(5)
      for (const name of ["P", "Q"]) world.start(name, world.process(name).prune)
      takers(world, "A", "B")
      return [pass(2), death("P")]
    })
    ordersOf(make, 2, 200)
    someOrders(make, 5000, 32)
  })

  it("its removal, and a holder who renews and keeps it", () => {
    const make = scenario((world) => {
      const { renew } = holder(world, "H", ttl - 5)
      world.start("H", Effect.andThen(renew, renew))
      world.start("P", world.process("P").prune)
    }, (world) => assert.deepStrictEqual(world.trusting, ["H"]))
    ordersOf(make, 3, 50)
  })
})

/** A holder with so much left that closes its lock for longer than its ttl, is dead once that is done, and two takers. */
const closing = (left: number, bend: Bend = straight) =>
  scenario((world) => {
    const process = holder(world, "H", left, bend)
    world.start("H", process.close(1.5 * ttl))
    for (const name of ["A", "B"]) {
      const { acquire } = world.process(name, bend)
      world.start(name, Effect.andThen(acquire, acquire))
    }
    const dies: Event = {
      name: "H has died",
      isPossible: ({ closedUntil, dead }) => closedUntil > 0 && !dead.has("H"),
      happen: ({ dead }) => dead.add("H")
    }
    return [dies, pass(2), pass(ttl)]
  })

describe("nobody trusts a lock that was closed, in every order of", () => {
  for (const left of [ttl, 1]) {
    it(`its last holder, who closed it ${left} ms before its lease ended and died since, and two takers`, () => {
      ordersOf(closing(left), 2, 50)
      someOrders(closing(left), 5000, 41)
      someOrders(closing(left, torn), 3000, 42)
    })
  }

  it("a looker before and one after it opens: that is by the clock, whichever boot it was closed in", () => {
    const make = scenario((world) => {
      world.start("H", stranger(world).close(ttl))
      world.settle("H")
      world.start("A", world.process("A").acquire)
      return [pass(ttl - 1)]
    }, (world) => {
      assert.strictEqual(world.trusting.length, 0)
      world.pass(world.closedUntil - world.monotonic + 2)
      world.start("B", world.process("B").acquire)
      world.settle("B")
      assert.deepStrictEqual(world.trusting, ["B"])
    })
    ordersOf(make, 2)
  })

  it("one who dies while closing it, an operator who breaks it, and two takers", () => {
    const make = scenario((world) => {
      const process = holder(world, "H", 5)
      world.start("H", Effect.andThen(process.close(ttl), process.release))
      world.start("O", world.process("O").breakLock(process.ownerId, false))
      takers(world, "A", "B")
      return [death("H"), death("A"), pass(6)]
    })
    ordersOf(make, 2)
    someOrders(make, 5000, 43)
  })
})

describe("at most one process trusts the lock of a holder that can't be compared, in every order of", () => {
  it("its renewals, and processes that look once each", () => {
    ordersOf(seenByMany(straight), 2)
    someOrders(seenByMany(straight), 2000, 21)
  })

  it("looks, and a clock that is set forward between them", () => {
    ordersOf(seenAcrossStep(straight), 3)
    someOrders(seenAcrossStep(straight), 1500, 22)
  })

  it("looks of processes that die, after which the second look gets the lock of one who is dead", () => {
    const make = scenario((world) => {
      stranger(world, 0)
      world.trusts.delete("H")
      world.start("A", lookers(world, "AB"))
      world.start("C", lookers(world, "CD"))
      return [pass(ttl / 2), pass(ttl), death("A"), death("C")]
    }, isTakenByTheSecondLook)
    ordersOf(make, 2)
    someOrders(make, 2000, 23)
  })

  it("looks while the clock is set back, after which the second look gets the lock of one who is dead", () => {
    const make = scenario((world) => {
      stranger(world, 0)
      world.trusts.delete("H")
      world.start("A", lookers(world, "AB"))
      world.start("C", lookers(world, "CD"))
      return [pass(ttl / 2), setWall(-3 * ttl), pass(ttl), death("A")]
    }, (world) => {
      // Who looks first after the step finds out.
      world.start("W", world.process("W").acquire)
      world.settle("W")
      world.pass(ttl + 51)
      world.trusts.delete("W")
      isTakenByTheSecondLook(world)
    })
    ordersOf(make, 2)
    someOrders(make, 1500, 24)
  })

  it("looks at a record in the future, and its renewal", () => {
    const make = scenario((world) => {
      const { renew } = holder(world, "H", ttl)
      world.wall -= 10_000
      world.start("A", lookers(world, "AB"))
      world.start("C", lookers(world, "CD"))
      world.start("H", renew)
      return [pass(ttl - 100), pass(151), death("A")]
    })
    ordersOf(make, 2)
    someOrders(make, 1500, 25)
  })

  it("a dead one that was taken over by one who died before it made sure: the second look gets the lock", () => {
    const make = scenario((world) => {
      stranger(world, -51)
      world.trusts.delete("H")
      world.start("A", lookers(world, "A"))
      world.settle("A")
      world.pass(ttl + 51)
      world.start("B", world.process("B", straight, "third").acquire)
      return [death("B")]
    }, isTakenByTheSecondLook)
    ordersOf(make, 2)
  })
})

describe("the exploration itself", () => {
  const renamed = (name: (path: string) => string): Bend => (fs) => ({
    ...fs,
    link: (from, to) => fs.link(from, name(to)),
    open: (path, options) => fs.open(name(path), options)
  })

  it("finds two holders if an observation does not say what was seen", () => {
    const bend = renamed((path) => path.replace(/(\/s\d+)-.*/, "$1-0.1"))
    assert.throws(() => randomOrders(seenByMany(bend), 5000, 21), Violation)
  })

  it("finds two holders if nobody looks again after the observation was read", () => {
    const stale: Bend = (fs) => {
      let seen: Effect.Success<ReturnType<typeof fs.stat>> | undefined
      return {
        ...fs,
        stat: (path) =>
          !path.startsWith(`${directory}/g`) ? fs.stat(path) : seen !== undefined ? Effect.succeed(seen) : Effect.map(
            fs.stat(path),
            (info) => seen = info
          )
      }
    }
    assert.throws(() => randomOrders(seenByMany(stale), 20_000, 26), Violation)
  })

  it("finds two holders if an observation does not say by which boot's clock", () => {
    const bend: Bend = (fs) => ({
      ...fs,
      writeFileString: (path, _, options) => fs.writeFileString(path, unknownBoot, options)
    })
    assert.throws(() => randomOrders(seenAcrossStep(bend), 3000, 22), Violation)
  })

  it("finds a holder of a closed lock if who comes takes it for a dead one's", () => {
    const bend: Bend = (fs) => ({
      ...fs,
      open: (path, options) =>
        Effect.map(fs.open(path, options), (file) => ({
          ...file,
          readAlloc: (size) =>
            Effect.map(
              file.readAlloc(size),
              Option.map((bytes) => new TextEncoder().encode(new TextDecoder().decode(bytes).replace("closed:", "")))
            )
        }))
    })
    assert.throws(() => randomOrders(closing(ttl, bend), 3000, 41), Violation, "trust a closed lock")
  })

  // Shows a taker that has linked a name nothing but that, and what it judged.
  const blind = (fs: FileSystem.FileSystem): FileSystem.FileSystem => {
    let linked: string | undefined
    return {
      ...fs,
      link: (from, to) =>
        Effect.map(fs.link(from, to), () => {
          linked = to.slice(directory.length + 1)
        }),
      stat: (path) => linked === undefined ? fs.stat(path) : fs.stat(`${directory}/gone`),
      readDirectory: (path) => linked === undefined ? fs.readDirectory(path) : Effect.succeed([linked, before(linked)])
    }
  }
  const before = (record: string) => `g${String(BigInt(record.slice(1)) - 1n).padStart(16, "0")}`
  const sameName = (fs: FileSystem.FileSystem): FileSystem.FileSystem => ({
    ...fs,
    link: (from, to) => Effect.andThen(Effect.ignore(fs.remove(to)), fs.link(from, to))
  })

  it("finds two holders if a taker with an old listing does not look again after it has linked", () => {
    assert.throws(() => everyOrder(oldListing(blind), 2), Violation)
  })

  it("finds two holders if a taker does not look again, and the clock is set back", () => {
    assert.throws(() => randomOrders(clockSetBack(blind), 3000, 5), Violation)
  })

  it("finds two holders if a lock is pruned that was not taken first", () => {
    const make = scenario((world) => {
      const { acquire, release } = holder(world, "H", ttl)
      world.start("H", release)
      world.settle("H")
      world.pass(5)
      world.start("P", world.process("P", (fs) => blind({ ...fs, link: () => Effect.void })).prune)
      takers(world, "A", "B")
      world.start("H", acquire)
    })
    assert.throws(() => randomOrders(make, 3000, 33), Violation, "trust the lock")
  })

  it("finds two holders if takers replace what they judged over instead of adding to it", () => {
    const make = scenario((world) => {
      holder(world, "H", 0)
      for (const name of ["A", "B"]) world.start(name, world.process(name, sameName).acquire)
    })
    assert.throws(() => everyOrder(make, 3), Violation)
  })
})
