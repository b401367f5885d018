/** The parts of a plan that come from other hosts, and from the labels of Compose and Swarm. */
import test from 'ava'
import type { Request, Response } from 'express'
import { formatProject } from '../../api/suggestion-text.ts'
import { digestOf, requireToken } from '../../api/token.ts'
import { announceAgent } from '../../topology/host-format.ts'
import { HostQueries } from '../../topology/host-queries.ts'
import type { ServiceSettings } from '../../traffic/observation/settings.ts'
import { Services } from '../../traffic/plan/services.ts'
import { UsageReader } from '../../traffic/plan/usage.ts'
import { scopeOf } from '../runtime/scope.ts'
import { hostOf } from './observed-host.ts'
import { plannedHost } from './planned-host.ts'

test('an entry that another host has used is not unused', async (t) => {
  const { store, sources, up } = await plannedHost()
  const scope = scopeOf(t)
  await up('shop/web', { egress: 'a:1 b:1 c:1' }, 'edge', 'h2')
  await store.transact((draft) => {
    for (const id of ['h1', 'h2']) announceAgent(draft, id, new Date(0).toISOString())
  })
  const readerOf = (hostId: string, entry: string) =>
    new UsageReader(
      { ...sources, hostId, queries: new HostQueries(scope, store, hostId) },
      {
        list: async () => ({ flows: [], isCut: false }),
        usageOf: () => ({
          firstMs: 1,
          completeSinceMs: 1,
          uses: [{ direction: 'egress', entry, lastMs: 9 }],
        }),
      },
    )
  const reader = readerOf('h1', 'a:1')
  readerOf('h2', 'b:1')
  const services = new Services(sources)
  const web = services.get('shop', 'web')
  t.false(reader.of(services, web, 5).isComplete)
  const { isUnused } = reader.of(services, web, 5, await reader.ask('shop'))
  t.deepEqual(
    ['a:1', 'b:1', 'c:1'].filter((entry) => isUnused('egress', entry)),
    ['c:1'],
  )
})

test('a read token may ask for a plan, but not amend a list', (t) => {
  const check = requireToken(() => [{ digest: digestOf('token'), scope: 'read' }])
  const post = (path: string) => () => {
    const request = { method: 'POST', path, headers: { authorization: 'Bearer token' } }
    check(request as Request, { locals: {} } as Response, () => {})
  }
  for (const path of ['/policy/plan', '/console/policies']) t.notThrows(post(path))
  t.throws(post('/policy/amend'), { code: 'FORBIDDEN' })
})

test('a suggestion names only a file that Compose loads, or the command of a stack', async (t) => {
  const host = await hostOf(t)
  const textOf = async (more: Partial<ServiceSettings>) => {
    const settings = { createdMs: 1, dnsServers: [], hasGroupsLabel: false, networks: [], ...more }
    host.settings.set('2', settings)
    return formatProject(await host.api.suggestProject('shop'))
  }
  for (const name of [
    'compose.override.yml',
    'compose.override.yaml',
    'docker-compose.override.yml',
    'docker-compose.override.yaml',
  ])
    t.true(
      (await textOf({ files: ['/a/compose.yaml', `/a/${name}`, '/a/observe.yaml'] })).includes(
        `into /a/${name},`,
      ),
    )
  t.regex(
    await textOf({ files: ['/a/compose.yaml', '/a/observe.yaml'] }),
    /into \/a\/compose.yaml,/,
  )
  t.notRegex(await textOf({}), /override|jobs/)
  t.regex(await textOf({ files: ['a\nservices: {}'] }), /^(#.*\n)+services:\n/)
  t.regex(
    await textOf({ compose: '5.6.0', isOneOff: true }),
    /app:\n +# If your file has it under "jobs:"/,
  )
  const stack = await textOf({ isOfSwarm: true })
  t.regex(
    stack,
    /docker stack deploy -c YOUR_FILE -c policy.yaml shop\n.*\nversion: "3.8"\nservices:/,
  )
  t.notRegex(stack, /compose/)
})
