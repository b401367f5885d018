/** Tests of WireGuard keys, inner addresses, the planning of peers and their reported state. */
import { chmodSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { findFailedMoves, planPeers, rememberEndpoints } from '../../cluster/encryption/device.ts'
import { generateKey, loadKey } from '../../cluster/encryption/key.ts'
import { describePeers, findPeerProblems, peerKeys } from '../../cluster/encryption/peers.ts'
import { chooseAddress, type Wanted, writesFor } from '../../cluster/encryption/record.ts'
import { removeHost } from '../../cluster/hosts/removal.ts'
import { thisHost } from '../../core/host/host.ts'
import { readSettings } from '../../core/settings.ts'
import { decodeDevice, encodeChange, type PeerState } from '../../datapath/linux/wireguard.ts'
import { checkEncrypted } from '../../driver/model/options/docker-option.ts'
import type { HostKey } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText } from '../../topology/store/transfer.ts'
import { underlayMtu } from '../../topology/tunnel.ts'
import { addHost } from './cluster-world.ts'

const nowS = 1_000_000
const noWishes = { subnet: undefined, current: undefined }

function keyOf(n: number, mode: HostKey['mode'] = 'on'): HostKey {
  const publicKey = Buffer.alloc(32, n).toString('base64')
  return { id: `h${n}`, publicKey, address: `10.9.0.${n}/28`, endpoint: `192.0.2.${n}:51872`, mode }
}

function peerOf(n: number, more: Partial<PeerState> = {}): PeerState {
  const { publicKey, endpoint } = keyOf(n)
  const counters = { handshakeS: nowS - 10, receivedBytes: 0, sentBytes: 0 }
  return { publicKey, endpoint, allowed: [`10.9.0.${n}/32`], keepaliveS: 25, ...counters, ...more }
}

function write(store: Store, host: string, wanted: Wanted) {
  return store.transact((draft) => {
    for (const edit of writesFor(draft, host, wanted)) edit(draft)
  })
}

/** Returns a store with the hosts h1 to h`count`, of which `keys` have joined the encrypted zone. */
async function clusterOf(count: number, keys: readonly HostKey[]): Promise<Store> {
  const store = await openMemoryStore()
  for (let n = 1; n <= count; n++) await store.transact((draft) => addHost(draft, `h${n}`))
  for (const key of keys)
    await write(store, key.id, { key, isMember: true, allowsClear: key.mode === 'migrate' })
  return store
}

function stateDir(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-key-'))
  t.teardown(() => rmSync(dir, { recursive: true }))
  return dir
}

test('a WireGuard key is generated once, and only its owner can read it', (t) => {
  const dir = stateDir(t)
  const key = loadKey(dir)
  t.is(statSync(join(dir, 'wireguard-key')).mode & 0o777, 0o600)
  chmodSync(join(dir, 'wireguard-key'), 0o644)
  t.deepEqual(loadKey(dir), key)
  t.is(statSync(join(dir, 'wireguard-key')).mode & 0o777, 0o600)
  t.not(generateKey().publicKey, key.publicKey)
})

test('the public key is that of RFC 7748, and a damaged key is not printed', (t) => {
  const dir = stateDir(t)
  const base64 = (hex: string) => Buffer.from(hex, 'hex').toString('base64')
  const secret = base64('77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a')
  writeFileSync(join(dir, 'wireguard-key'), secret)
  const expected = base64('8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a')
  t.is(loadKey(dir).publicKey, expected)
  writeFileSync(join(dir, 'wireguard-key'), secret.slice(1))
  const error = t.throws(() => loadKey(dir), { message: /delete it to generate a new one/ })
  t.false(error?.message.includes(secret.slice(1)))
})

test('invalid encryption settings are rejected', (t) => {
  const read = (name: string, value: string) => () =>
    readSettings({ [name]: value }, '/nonexistent')
  for (const value of ['203.0.113.7', '203.0.113.7:1', '2001:db8::7', '[2001:db8::7]:65535'])
    t.notThrows(read('MIDONET_ENDPOINT', value))
  for (const value of ['host:1', '203.0.113.7:0', '203.0.113.7:65536', '[203.0.113.7]:1', ':1'])
    t.throws(read('MIDONET_ENDPOINT', value), { message: /must be an address/ }, value)
  for (const value of ['10.0.0.0/8', '10.0.0.1/24', '10.0.0.0/30', '224.0.0.0/24', 'fd00::/64'])
    t.throws(read('MIDONET_ENCRYPT_SUBNET', value), { message: /must be an IPv4 subnet/ }, value)
  t.throws(read('MIDONET_ENCRYPT', 'yes'), { message: /must be off, migrate or on/ })
})

test('a host keeps its inner address while that is free', async (t) => {
  const store = await clusterOf(3, [keyOf(1), keyOf(2)])
  t.is(chooseAddress(store, 'h1', noWishes), '10.9.0.1/28')
  // A restored backup has an earlier address, or none.
  for (const host of ['h1', 'h3'])
    t.is(chooseAddress(store, host, { ...noWishes, current: '10.9.0.9/28' }), '10.9.0.9/28')
  t.is(chooseAddress(store, 'h1', { ...noWishes, current: '10.9.0.2/28' }), '10.9.0.1/28')
  for (const current of ['10.9.0.2/28', '198.19.128.5/20'])
    t.regex(chooseAddress(store, 'h3', { ...noWishes, current }), /^10\.9\.0\.([3-9]|1[0-4])\/28$/)
  t.throws(() => chooseAddress(store, 'h3', { ...noWishes, subnet: '10.8.0.0/24' }), {
    message: /the other hosts use the inner subnet 10\.9\.0\.0\/28/,
  })
  t.regex(chooseAddress(await clusterOf(1, []), 'h1', noWishes), /^198\.19\.1[234]\d\.\d+\/20$/)
})

test('inner addresses are unique until the subnet is full', async (t) => {
  const store = await clusterOf(15, [keyOf(1)])
  for (let n = 2; n <= 14; n++) {
    const key = { ...keyOf(n), address: chooseAddress(store, `h${n}`, noWishes) }
    await write(store, key.id, { key, isMember: true, allowsClear: false })
  }
  t.is(new Set(store.list('hostKey').map(({ address }) => address)).size, 14)
  t.throws(() => chooseAddress(store, 'h15', noWishes), { message: /has no free address/ })
  const key = { ...keyOf(15), address: keyOf(1).address }
  await t.throwsAsync(write(store, 'h15', { key, isMember: false, allowsClear: true }), {
    message: /belongs to the WireGuard interface of another host/,
  })
})

test('a removed host loses its key and its peers, and cannot publish the key again', async (t) => {
  const store = await clusterOf(2, [keyOf(1), keyOf(2)])
  const wanted = { key: keyOf(2), isMember: true, allowsClear: false }
  t.deepEqual(writesFor(store, 'h2', wanted), [])
  t.deepEqual(peerKeys(store, 'h1', keyOf(1).address), [keyOf(2)])
  t.false(exportText(store).includes('hostKey'), 'earlier versions can import an export')
  await removeHost(store, 'h2', { force: true })
  await write(store, 'h2', wanted)
  t.deepEqual(store.list('hostKey'), [keyOf(1)])
  t.deepEqual(peerKeys(store, 'h2', keyOf(2).address), [])
})

test('only the differences between the kernel and the store are written to WireGuard', (t) => {
  const plan = (found: PeerState[], peers: HostKey[], keepsPeers = false) =>
    planPeers(found, { peers, keepsPeers }, new Map(), 0, nowS).map((change) =>
      change.kind === 'peer' ? change.peer.endpoint : change.kind,
    )
  const learned = peerOf(2, { endpoint: '203.0.113.7:4000' })
  t.deepEqual(plan([], [keyOf(2)]), ['192.0.2.2:51872'])
  t.deepEqual(plan([peerOf(2)], [keyOf(2)]), [])
  t.deepEqual(plan([learned], [keyOf(2)]), [], 'a learned endpoint stays')
  t.deepEqual(plan([{ ...learned, handshakeS: nowS - 181 }], [keyOf(2)]), ['192.0.2.2:51872'])
  const rotated = { ...keyOf(2), publicKey: keyOf(9).publicKey }
  t.deepEqual(plan([learned], [rotated]), ['203.0.113.7:4000', 'remove'])
  t.deepEqual(plan([peerOf(2, { allowed: ['0.0.0.0/0'] })], [keyOf(2)]), ['192.0.2.2:51872'])
  t.deepEqual(plan([peerOf(2)], []), ['remove'])
  t.deepEqual(plan([peerOf(2)], [], true), [], 'a store that has lost its objects revokes nothing')
})

test('a host that has moved is not kept at its previous endpoint by a late packet', (t) => {
  const [previous, stored, mapping] = ['192.0.2.2:51872', '[2001:db8::2]:51872', '203.0.113.7:4000']
  const peers = [{ ...keyOf(2), endpoint: stored }]
  let applied = rememberEndpoints(new Map(), [keyOf(2)], 0)
  const pass = (afterS: number, endpoint: string) => {
    const found = [peerOf(2, { endpoint })]
    const changes = planPeers(found, { peers, keepsPeers: false }, applied, 1000 * afterS, nowS)
    applied = rememberEndpoints(applied, peers, 1000 * afterS)
    return changes.map((change) => change.kind === 'peer' && change.peer)
  }
  const failed = (afterS: number, endpoint: string) =>
    findFailedMoves([{ id: 'h2', endpoint }], applied, 1000 * afterS)
  const unchanged = { publicKey: keyOf(2).publicKey, allowed: undefined }
  const move = [
    { ...unchanged, endpoint: undefined, keepaliveS: 0 },
    { ...unchanged, endpoint: stored, keepaliveS: 25 },
  ]
  t.deepEqual(pass(0, mapping), move)
  t.deepEqual(pass(10, previous), move)
  t.deepEqual(pass(20, stored), [])
  t.deepEqual(pass(30, mapping), [], 'the host may be behind NAT now')
  t.deepEqual(pass(40, previous), move)
  t.deepEqual(failed(40, previous), [])
  t.deepEqual(pass(70, previous), [], 'the previous path may be the only one that works')
  t.deepEqual(failed(70, previous), [{ id: 'h2', endpoint: stored, previous }])
  t.deepEqual(failed(80, stored), [])
})

test('a WireGuard peer is decoded as it was encoded, also across messages', (t) => {
  for (const endpoint of ['192.0.2.2:51872', '[2001:db8::2]:9', undefined]) {
    const peer = peerOf(2, { endpoint, handshakeS: 0 })
    const more = { ...peer, allowed: ['10.8.0.0/16'] }
    const messages = [peer, more].map((state) =>
      encodeChange('mt-wg', { kind: 'peer', peer: state }),
    )
    t.deepEqual(decodeDevice(messages).peers, [
      { ...peer, allowed: ['10.9.0.2/32', '10.8.0.0/16'] },
    ])
  }
})

test('each peer has a state, and a problem unless it is encrypted', async (t) => {
  const store = await clusterOf(4, [keyOf(1, 'migrate'), keyOf(2), keyOf(3)])
  const found = [peerOf(2), peerOf(3, { handshakeS: 0 })]
  const summary = (mode: HostKey['mode']) => {
    const peers = describePeers(store, { id: 'h1', mode }, found, nowS)
    return [
      peers.map(({ state }) => state),
      findPeerProblems(peers, () => true).map(({ code }) => code),
    ]
  }
  t.deepEqual(summary('migrate'), [
    ['encrypted', 'connecting', 'clear'],
    ['encryption-no-handshake', 'encryption-peer-clear'],
  ])
  t.deepEqual(summary('on'), [
    ['encrypted', 'connecting', 'no-key'],
    ['encryption-no-handshake', 'encryption-peer-without-key'],
  ])
})

test("Docker's option encrypted is accepted only when all hosts insist on encryption", async (t) => {
  const check = async (keys: readonly HostKey[]) =>
    checkEncrypted(await clusterOf(2, keys), 'h1', { encrypted: '' })
  await t.notThrowsAsync(check([keyOf(1), keyOf(2)]))
  await t.throwsAsync(check([keyOf(1)]), { message: /host h2 is not encrypted/ })
  await t.throwsAsync(check([keyOf(1, 'migrate'), keyOf(2)]), { message: /host h1 is not/ })
})

test('the host record lists the WireGuard interface, which has no MAC address', async (t) => {
  const link = { index: 2, name: 'mt-wg', mac: '', mtu: 1440, up: true, kind: 'wireguard' }
  const host = thisHost('h1', {
    list: () => [{ ...link, peerIndex: undefined, peerElsewhere: false }],
    addresses: () => [{ interface: 'mt-wg', cidr: '10.9.0.1/28' }],
    addresses6: () => [],
  })
  const store = await clusterOf(0, [])
  await store.transact((draft) => draft.put('host', host))
  t.is(underlayMtu(store.get('host', 'h1'), '10.9.0.1'), 1440)
})
