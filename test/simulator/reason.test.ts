/** Compatibility of the drop counters: programs depend on their keys. */
import { readFileSync } from 'node:fs'
import test from 'ava'
import { Drops } from '../../forwarder/observe/drops.ts'
import { type Reason, reasonLabel } from '../../simulator/explain/reason.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'

const file = new URL('../../../test/simulator/released-drop-labels.txt', import.meta.url)

test('each released drop reason keeps its label', (t) => {
  for (const line of readFileSync(file, 'utf8').trim().split('\n')) {
    const [code, ...words] = line.split(' ')
    t.is(reasonLabel(code as Reason, 7), words.join(' '))
  }
})

test('drops at access ports have one code, and one label for each VLAN', (t) => {
  const drops = new Drops()
  const sim = new Simulation()
  for (const vlan of [7, 8, 7]) {
    sim.accessVlan = vlan
    sim.drop('tagged-on-access-port')
    drops.countSimulated(sim)
  }
  t.deepEqual(drops.byCode, { 'tagged-on-access-port': 3 })
  t.deepEqual(drops.byLabel, {
    'access port of VLAN 7 takes no VLAN-tagged frames': 2,
    'access port of VLAN 8 takes no VLAN-tagged frames': 1,
  })
})
