import test from 'ava'
import { formatPolicies } from '../../cli/midonet/policy-view.ts'
import { ensurePeerGroup } from '../../driver/model/policy/peers.ts'
import { hostOf } from './observed-host.ts'

test('show lists what each entry matches', async (t) => {
  const host = await hostOf(t)
  const egress = [
    'db:5432',
    'cahce:6379',
    '*.example.com:443',
    'a.example:80',
    '10.9.0.0/16',
    'host',
  ]
  await host.store.transact((draft) => {
    const app = draft.get('endpoint', '2')
    const db = draft.get('endpoint', '3')
    const network = draft.get('network', 'n')
    if (!app || !db || !network) return
    draft.put('endpoint', { ...app, policy: { egress }, checksNames: true })
    draft.put('endpoint', { ...db, policy: { ingress: [], observes: true } })
    ensurePeerGroup(draft, network, { kind: 'container', name: 'db', network: undefined })
  })
  host.lookUp('api.example.com', '44.1.0.1')
  // A wildcard does not open a private address.
  host.lookUp('lan.example.com', '192.168.0.1')
  t.is(
    formatPolicies(await host.api.show('shop_default')),
    `shop-app-2 on shop_default: enforced
  ingress  (no list)          everything
  egress   db:5432            10.1.0.3 (shop-db-3)
           cahce:6379         no running container has this name
           *.example.com:443  44.1.0.1 (api.example.com), by TLS server name
           a.example:80       no address yet
           10.9.0.0/16        this subnet
           host               10.1.0.1

shop-db-3 on shop_default: observe mode, nothing is denied
  ingress  none       nothing
  egress   (no list)  everything`,
  )
  for (const name of ['db', 'shop-db-3'])
    t.deepEqual(
      (await host.api.show(name)).map(({ container }) => container),
      ['shop-db-3'],
    )
  await t.throwsAsync(host.api.show('shop-bd-3'), { code: 'NOT_FOUND', message: /mean shop-db-3/ })
})
