/**
 * Sequences of ordinary events, after each of which an application must still do what its Compose file says.
 * docs/development/testing.md describes the variables.
 */
import test from 'ava'
import { isLong } from '../../effort.ts'
import type { Application, Service } from '../../lab/history/application.ts'
import {
  formatHistory,
  type History,
  type Outcome,
  parseHistory,
  runHistory,
  shrink,
} from '../../lab/history/history.ts'
import { assertHolds, replayAll, soak } from '../../lab/history/soak.ts'

const { HISTORY } = process.env

const service = (name: string, client: Service['client'], networks: Service['networks']) =>
  ({ name, client, networks, replicas: 1, restart: 'always' }) as const
const api = 'api.example.com:80'
const shop: Application = {
  networks: [
    { name: 'front', mtu: 1500 },
    { name: 'back', mtu: 1500, isInternal: true, isDualStack: true },
  ],
  services: [
    { ...service('s0', 'idle', { front: {} }), labels: { egress: [api, 's1:80'], ingress: [] } },
    {
      ...service('s1', 'cached', {
        front: { egress: [api], ingress: ['s0:80', 'internet:80'] },
        back: { egress: ['s2:80'] },
      }),
      published: 8001,
    },
    // Only the ingress list that s1 has on its other network denies this egress.
    service('s2', 'fresh', { back: { egress: ['s1'], ingress: ['s1:80'] } }),
  ],
}

test('a failing sequence shrinks to the events that cause its violation', async (t) => {
  const probes = {
    allowed: 0,
    denied: 0,
    outages: 0,
    balanced: 0,
    first: 0,
    listed: 0,
    gaps: 0,
    answered: 0,
    reused: 0,
  }
  const pretend = async (history: History): Promise<Outcome> => {
    const isFailing = /change-mtu.*update/.test(formatHistory(history))
    return { history, violations: isFailing ? ['safety: open'] : [], probes, details: '' }
  }
  const long = parseHistory('7,up:0,run:1,scale:2,change-mtu:3,rename:4,run:5,two-hours:6,update:7')
  const { history } = await shrink(await pretend(long), pretend, Infinity)
  t.is(formatHistory(history), '7,up:0,change-mtu:3,update:7')
})

if (HISTORY) test('the given sequences violate no invariant', replayAll, HISTORY, {})
else if (isLong) test('random events violate no invariant', soak, {})
else
  test('lists, resolved addresses and open connections outlive ordinary events', async (t) => {
    t.timeout(600_000)
    const history = parseHistory(
      '0,create,two-hours,docker-restart:1,kill-agent,reconnect:2,boot-docker-first:1',
    )
    assertHolds(t, await runHistory(history, { application: shop }))
  })
