/** The choice between VIPs and containers that have the same name. */

import test from 'ava'
import { type Namesake, type ServedVip, vipTableOf } from '../../driver/dns/vip-names.ts'

/** Returns a VIP named `db`. Its address is the name of its project. */
function vip(project: string | undefined, members = [`${project}-1`], bridge = 'b'): ServedVip {
  const names = project === undefined ? ['db'] : [`${project}_DB`, 'db']
  const address = `${project}@${bridge}`
  return { pool: '', bridge, address, names, name: 'db', project, members: new Set(members) }
}

function network(domain: string, vips: readonly ServedVip[], ...namesakes: Namesake[]) {
  return {
    domains: [domain],
    vips,
    namesakesOf: (name: string) => (name === 'db' ? namesakes : []),
  }
}

function resolve(client: string | undefined, vips: readonly ServedVip[], ...namesakes: Namesake[]) {
  return vipTableOf([network('net', vips, ...namesakes)], client)
    .get('db')
    ?.join()
}

test('a VIP has its name and that with its project, also in the domain of its network', (t) => {
  const table = vipTableOf([network('Net', [vip('shop')])], undefined)
  t.deepEqual([...table.keys()], ['shop_db', 'db', 'shop_db.net', 'db.net'])
})

test("the VIP of the client's project precedes all containers and other VIPs", (t) => {
  t.is(resolve('shop', [vip('blog'), vip('shop')], { project: 'wiki' }), 'shop@b')
  t.is(resolve(undefined, [vip('blog'), vip(undefined)], {}), 'undefined@b')
})

test("a VIP replaces the containers of its project, but not another project's", (t) => {
  const vips = [vip('blog'), vip('shop')]
  t.is(resolve('wiki', vips, { project: 'shop' }), 'blog@b,shop@b')
  t.is(resolve('wiki', vips, { endpoint: 'shop-1' }), 'blog@b,shop@b')
  t.is(resolve('wiki', vips, { project: 'shop' }, { project: 'wiki' }), undefined)
  t.is(resolve('wiki', vips, {}), undefined)
})

test('a VIP without members yields to containers and to other VIPs, and else resolves', (t) => {
  t.is(resolve('shop', [vip('shop', [])]), 'shop@b')
  t.is(resolve('shop', [vip('shop', [])], { project: 'shop' }), undefined)
  t.is(resolve('wiki', [vip('shop', []), vip('blog')]), 'blog@b')
  t.is(resolve('shop', [vip('shop', []), vip('blog')]), 'shop@b')
})

test('the first network with a VIP wins, and a container counts on any network', (t) => {
  const networks = [network('one', [vip('shop')]), network('two', [vip('shop', ['x'], 'c')])]
  const table = vipTableOf(networks, 'shop')
  t.deepEqual([table.get('db'), table.get('db.two')], [['shop@b'], ['shop@c']])
  const other = vipTableOf([...networks, network('own', [], { project: 'wiki' })], 'wiki')
  t.deepEqual([other.get('db'), other.get('db.one')], [undefined, ['shop@b']])
})
