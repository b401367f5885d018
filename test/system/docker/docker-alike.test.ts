/**
 * The same ordinary operations on a network of Docker's bridge driver and on one of this driver. Each
 * side must print its expected output, which is the same unless the migration guide explains the difference.
 */
import test from 'ava'
import { fixture } from '../../fixture.ts'
import { isDifference, outputOf, readDifferences } from '../../lab/docker/docker-alike.ts'
import {
  firewall,
  hostSoftware,
  life,
  out,
  published,
  wishes,
} from '../../lab/docker/docker-alike-far.ts'
import { host, near, view } from '../../lab/docker/docker-alike-near.ts'
import { AlikeWorld, sides } from '../../lab/docker/docker-alike-world.ts'
import { Engine } from '../../lab/engine.ts'

const groups = {
  network: { ...near, ...view, ...host, ...out },
  ports: { ...published, ...firewall, ...hostSoftware },
  containers: { ...life, ...wishes },
}

let engine: Engine | undefined

const setUp = fixture(async () => {
  engine = await Engine.start()
  const { Version } = await engine.askDocker<{ Version: string }>('/version')
  return { world: await AlikeWorld.open(engine), version: Number.parseInt(Version, 10) }
})

test.after.always('the machine is taken down', async () => {
  await engine?.close()
})

test('the migration guide lists exactly the cases that differ', (t) => {
  const differing = Object.values(groups).flatMap((cases) =>
    Object.entries(cases).flatMap(([name, [, expected]]) => (isDifference(expected) ? name : [])),
  )
  const normalize = (names: readonly string[]) => names.map((name) => name.toLowerCase()).sort()
  t.deepEqual(normalize(readDifferences()), normalize(differing))
})

for (const [group, cases] of Object.entries(groups))
  for (const [name, [script, expected]] of Object.entries(cases))
    test.serial(`${group}: ${name}`, async (t) => {
      const { world, version } = await setUp()
      const outputs = await Promise.all(sides.map((side) => world.ask(side, script)))
      t.false(outputs.includes(''), `a case must print something: ${JSON.stringify(outputs)}`)
      t.deepEqual(
        outputs,
        sides.map((side) => outputOf(expected, side, version)),
        'bridge, midonet',
      )
    })
