/** Validation of load balancers. */
import test, { type ExecutionContext } from 'ava'
import { deleteCascading } from '../../topology/cascade.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft, Store } from '../../topology/store/store.ts'

const balancer = { id: 'lb', router: 'r', adminUp: true } as const
const pool = { id: 'web', loadBalancer: 'lb', adminUp: true, healthMonitor: 'hm' } as const
const member = { id: 'm', pool: 'web', address: '10.1.0.2', port: 80, weight: 1, adminUp: true }
const vip = {
  id: 'v',
  loadBalancer: 'lb',
  pool: 'web',
  address: '20.0.0.9',
  protocol: 'tcp',
  port: 80,
  persistence: 'none',
  adminUp: true,
} as const
const monitor = {
  id: 'hm',
  kind: 'tcp',
  delaySeconds: 5,
  timeoutSeconds: 3,
  maxRetries: 3,
  adminUp: true,
} as const

async function open(): Promise<Store> {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('router', { id: 'r', adminUp: true })
    draft.put('router', { id: 'r2', adminUp: true })
    draft.put('healthMonitor', monitor)
    draft.put('loadBalancer', balancer)
    draft.put('balancerPool', pool)
    draft.put('poolMember', member)
    draft.put('vip', vip)
  })
  return store
}

async function refuses(
  t: ExecutionContext,
  code: string,
  message: RegExp,
  work: (draft: Draft) => void,
): Promise<void> {
  const error = await t.throwsAsync((await open()).transact(work))
  t.regex(error?.message ?? '', message)
  t.is(Reflect.get(error ?? {}, 'code'), code)
}

test('unreachable VIPs and members are rejected with a remedy', async (t) => {
  const other = { ...balancer, id: 'lb2', router: 'r2' }
  await refuses(t, 'INVALID', /vip v: 224\.0\.0\.1 is not a valid host address/, (d) =>
    d.put('vip', { ...vip, address: '224.0.0.1' }),
  )
  await refuses(t, 'INVALID', /poolMember m: 127\.0\.0\.1 is not a valid host address/, (d) =>
    d.put('poolMember', { ...member, address: '127.0.0.1' }),
  )
  await refuses(t, 'INVALID', /pool web belongs to loadBalancer lb; use a pool of lb2/, (d) => {
    d.put('loadBalancer', other)
    d.put('vip', { ...vip, loadBalancer: 'lb2' })
  })
  // A pool cannot move to another load balancer without its VIPs.
  await refuses(t, 'INVALID', /vip v: pool web belongs to loadBalancer lb2/, (d) => {
    d.put('loadBalancer', other)
    d.put('balancerPool', { ...pool, loadBalancer: 'lb2' })
  })
})

test("a router's load balancer, a VIP's port and a pool's servers are unique", async (t) => {
  await refuses(t, 'CONFLICT', /router r already has a load balancer/, (d) =>
    d.put('loadBalancer', { ...balancer, id: 'lb2' }),
  )
  await refuses(t, 'CONFLICT', /tcp 20\.0\.0\.9:80 is already in use/, (d) =>
    d.put('vip', { ...vip, id: 'v2' }),
  )
  await refuses(t, 'CONFLICT', /10\.1\.0\.2:80 is already in pool web/, (d) =>
    d.put('poolMember', { ...member, id: 'm2' }),
  )
  const store = await open()
  await store.transact((d) => d.put('vip', { ...vip, id: 'v2', protocol: 'udp' }))
  t.is(store.list('vip').length, 2)
})

test('a monitor in use cannot be deleted, and deleting a load balancer cascades', async (t) => {
  await refuses(t, 'IN_USE', /healthMonitor hm is in use by balancerPool web/, (d) =>
    d.delete('healthMonitor', 'hm'),
  )
  const store = await open()
  await store.transact((d) => deleteCascading(d, 'router', 'r'))
  for (const kind of ['loadBalancer', 'balancerPool', 'poolMember', 'vip'] as const)
    t.deepEqual(store.list(kind), [])
  t.is(store.list('healthMonitor').length, 1)
})
