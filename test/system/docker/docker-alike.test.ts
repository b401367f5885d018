/**
 * The same ordinary things on a network of Docker's bridge driver and on one of ours, on one engine: what
 * people see is the same, but for what docs/bridge.md tells and why.
 */
import test from 'ava'
import { type Answers, cases, compare, faults, readDifferences } from '../../lab/docker-alike.ts'
import { AlikeWorld } from '../../lab/docker-alike-world.ts'

const onPurpose = new Set(readDifferences())
const isAlike = (name: string) => !onPurpose.has(name) && !Object.hasOwn(faults, name)
/** Later engines do some of it as we do. */
const isOldest = process.env.MIDONET_ENGINE_ROOT === undefined
let world: AlikeWorld | undefined
let found: ReadonlyMap<string, Answers> = new Map()

test.before(async (t) => {
  t.timeout(14 * 60_000)
  world = await AlikeWorld.open()
  found = await compare(world, isAlike)
})
test.after.always('the machine is taken down', async () => {
  await world?.engine.close()
})

test('what is told to differ is tried', (t) => {
  const documented = [...onPurpose, ...Object.keys(faults)]
  t.deepEqual(
    documented.filter((name) => !Object.hasOwn(cases, name)),
    [],
  )
})

for (const name of Object.keys(cases))
  test(name, (t) => {
    const { theirs, ours } = found.get(name) ?? { theirs: '', ours: undefined }
    const where = onPurpose.has(name) ? 'docs/bridge.md' : 'the known faults'
    if (isAlike(name)) t.is(ours, theirs)
    else if (!isOldest && ours === theirs) t.pass('this engine does it, too')
    else t.not(ours, theirs, `it is as with Docker's bridge driver now: take it out of ${where}`)
  })
