/** What the holder of a token, a host without a vote and a removed host cannot do. The test plays each of them. */

import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import test, { type ExecutionContext } from 'ava'
import { signRoster, signSuccession } from '../../../cluster/access/signature.ts'
import { type Credentials, digestOf, newKey, publicKeyOf } from '../../../cluster/credentials.ts'
import { callHost } from '../../../cluster/protocol.ts'
import { put, putRoster, readRecords } from '../../../cluster/registry.ts'
import { formatToken, parseToken } from '../../../cluster/token.ts'
import { createAuthority, issue } from '../../../cluster/x509.ts'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { must, mustType, obey, outputOf, remedyIn } from '../../lab/cluster/commands.ts'
import {
  type Machine,
  makeMachines,
  start,
  startCluster,
  waitForHealth,
} from '../../lab/cluster/light-hosts.ts'
import { waitForProblem } from '../../lab/cluster/state.ts'
import { storeAddress } from '../../lab/hosts.ts'
import { eventually } from '../../wait.ts'

const slowMs = 120_000

/** Sends the call `join` from the test's own address, and returns the credentials. */
async function joinWith(text: string, voter: Machine, address = storeAddress) {
  const { id, secret } = parseToken(text)
  const [key, host, { ca }] = [newKey(), randomUUID(), voter.credentials]
  const request = {
    token: { id, secret },
    host,
    name: 'guest',
    address,
    publicKey: publicKeyOf(key),
    hasWireGuard: true,
  }
  const { certificate } = await callHost(voter.address, 'join', request, { ca })
  return { host, credentials: { ca, cert: certificate, key } }
}

/** Opens a connection to a voter's etcd. */
function etcdAt(t: ExecutionContext, voter: Machine, { ca, cert, key }: Credentials): EtcdClient {
  const file = (text: string) => {
    const path = `${voter.stage.dir}/${randomUUID()}`
    writeFileSync(path, text)
    return path
  }
  const files = { caFile: file(ca), certFile: file(cert), keyFile: file(key) }
  const client = new EtcdClient({ ...files, endpoints: [`${voter.address}:7379`] })
  t.teardown(() => client.close())
  return client
}

const canRead = (client: EtcdClient) =>
  readRecords(client).then(
    () => true,
    () => false,
  )

test.serial('the holder of a token gets neither the key nor the address of a voter', async (t) => {
  const [h1] = makeMachines(t, 1)
  const token = await startCluster(h1)
  await t.throwsAsync(joinWith(token, h1, h1.address), { message: /a voter has the address/ })
  const { host, credentials } = await joinWith(token, h1)
  const refusesKey = () =>
    t.throwsAsync(callHost(h1.address, 'authority', {}, credentials), { message: /only voters/ })
  await refusesKey()
  await t.throwsAsync(callHost(h1.address, 'certificate', { address: h1.address }, credentials), {
    message: /a voter has the address/,
  })

  const { roster } = h1.membership
  const seat = { id: '7', host, address: storeAddress, isVoter: true, isDown: false }
  const forged = { ...roster, version: roster.version + 5, members: [...roster.members, seat] }
  const etcd = etcdAt(t, h1, credentials)
  for (const candidate of [forged, signRoster(forged, credentials.key)]) {
    const response = await callHost(h1.address, 'roster', { roster: candidate }, credentials)
    t.is(response.roster.members.length, 1)
    await etcd.txn([], [putRoster(candidate)])
    await refusesKey()
    await eventually(t, async () => (await readRecords(etcd)).roster[0]?.roster.members.length, 1)
  }
  t.is(h1.membership.roster.members.length, 1)

  // A host without a vote announces an authority of its own. The working cluster only reports that.
  const { certificate: ca } = await createAuthority()
  const succession = signSuccession(
    { ca, generation: roster.generation + 1, address: storeAddress },
    credentials.key,
  )
  await callHost(h1.address, 'succession', { succession }, {})
  await waitForProblem(h1, 'cluster-superseded')
  t.is(h1.credentials.ca, credentials.ca)

  // The host has not finished its join, so it goes with its token.
  await must(h1, 'cluster', 'token', 'revoke', parseToken(token).id)
  await eventually(t, () => canRead(etcdAt(t, h1, credentials)), false, slowMs)
  await waitForHealth([h1])
  t.regex(h1.stage.said, new RegExp(`admitted host guest \\(${host}\\) at ${storeAddress} from`))
  t.regex(h1.stage.said, /refused the call authority from 192\.168\.77\.254: only voters/)

  // One address cannot take all connections.
  const idle = Array.from({ length: 300 }, () => connect(7381, h1.address).on('error', () => {}))
  t.teardown(() => {
    for (const socket of idle) socket.destroy()
  })
  await Promise.allSettled(idle.map((socket) => once(socket, 'connect')))
  const hello = `curl -sk -m 20 -d {} https://${h1.address}:7381/hello`
  t.regex(await h1.stage.sh(hello), /"protocol":1/)
})

test.serial(
  'a host without the right to vote cannot get it, and its removal is real',
  async (t) => {
    const [h1, h2, h3] = makeMachines(t, 3)
    await startCluster(h1)
    await start(h2, h3)
    t.regex(await outputOf(h1, 'cluster', 'token', '--uses', '0'), /--uses 0 is invalid/)
    const single = await must(h1, 'cluster', 'token', '-q', '--no-vote', '--uses', '1')

    // A join that fails leaves no access behind, and does not use up the token.
    await h1.stage.put('router', { id: 'one', name: 'edge', adminUp: true })
    await h2.stage.put('router', { id: 'two', name: 'edge', adminUp: true })
    t.regex(await outputOf(h2, 'cluster', 'join', single), /nothing was changed/)
    t.false(existsSync(`${h2.folder}/host.key`))
    t.like(h1.membership.roster, { revoked: { length: 1 }, ledger: { hosts: { length: 1 } } })
    await h2.stage.ask('DELETE', '/v1/router/two')

    t.regex(await mustType(h2, 'midonet', 'cluster', 'join', single), /no right to vote/)
    t.regex(await outputOf(h3, 'cluster', 'join', single), /has admitted all its hosts/)
    t.regex(
      await mustType(h1, 'midonet', 'cluster', 'token', 'list'),
      new RegExp(`${parseToken(single).id} +\\S+ +no +0 +h2`),
    )
    t.regex(await outputOf(h2, 'cluster', 'token'), /no right to vote.*add --no-vote/)
    const shared = await must(h2, 'cluster', 'token', '-q', '--no-vote')
    await must(h3, 'cluster', 'join', shared)
    await waitForHealth([h1, h2, h3], 1)
    t.regex(await outputOf(h1, 'cluster', 'leave'), /no other host may vote/)

    // h3 writes a token of its own, and claims in its record that it may vote.
    const { credentials } = h3
    const etcd = etcdAt(t, h1, credentials)
    const before = await readRecords(etcd)
    const planted = { ...parseToken(shared), id: 'abcdef', secret: 'f'.repeat(32) }
    const record = { id: planted.id, digest: digestOf(planted.secret), expiresMs: Date.now() + 1e7 }
    const plant = { put: `/midonet-cluster/token/${planted.id}`, value: JSON.stringify(record) }
    const claims = before.host.map((host) => put('host', { ...host, noVote: false }))
    await etcd.txn([], [plant, ...claims])
    await t.throwsAsync(joinWith(formatToken(planted), h1), { message: /is unknown/ })
    await t.throwsAsync(callHost(h1.address, 'authority', {}, credentials), {
      message: /only voters/,
    })

    const output = await mustType(h2, 'midonet', 'host', 'remove', '--force', 'h3')
    t.regex(output, new RegExp(`revoked the token ${parseToken(shared).id}`))
    t.notRegex(output, /rotate/)
    // Its connection may still be open, and it puts back the records from before the removal.
    const stale = before.roster.map((entry) => putRoster(entry.roster))
    await etcd.txn([], stale).catch(() => undefined)
    await eventually(t, () => canRead(etcd), false, slowMs)
    await waitForHealth([h1, h2], 1)
    t.false(await canRead(etcd))
    t.false(await h3.reaches(h1))
    await t.throwsAsync(joinWith(shared, h1), { message: /was revoked/ })
    await t.throwsAsync(callHost(h1.address, 'certificate', { address: h3.address }, credentials), {
      message: /was removed/,
    })

    await must(h3, 'cluster', 'leave')
    await must(h3, 'cluster', 'join', await must(h1, 'cluster', 'token', '-q'))
    await h3.bindStation()
    t.not(h3.credentials.key, credentials.key)
    await waitForHealth([h1, h2, h3], 1)
  },
)

test.serial(
  'a rotation locks out a removed voter, and a host that was off follows later',
  async (t) => {
    const [h1, h2, h3, h4] = makeMachines(t, 4)
    const token = await startCluster(h1, h2, h3)
    await start(h4)
    await must(h4, 'cluster', 'join', token)
    await waitForHealth([h1, h2, h3, h4])
    t.regex(await outputOf(h4, 'cluster', 'rotate'), /only a voter can do this/)
    const backup = `${h1.stage.dir}/backup.json`
    await must(h1, 'cluster', 'backup', backup)
    const stolen = { certificate: h3.read('ca.crt'), key: h3.read('ca.key') }
    const { credentials } = h3
    await h3.kill()
    const output = await mustType(h1, 'midonet', 'host', 'remove', '--force', 'h3')
    await waitForHealth([h1, h2, h4])
    const unused = await must(h1, 'cluster', 'token', '-q')
    await h4.kill()
    t.regex(await obey(h1, output, /midonet cluster rotate/), /new certificate: h1, h2, h4\n/)
    await eventually(t, () => h2.credentials.ca, h1.credentials.ca, slowMs)
    t.not(h1.credentials.ca, stolen.certificate)

    // The removed voter forges a certificate for the id of another host, and announces an authority.
    const key = newKey()
    const subject = {
      host: await h2.stage.id().catch(() => randomUUID()),
      addresses: [storeAddress],
      publicKey: publicKeyOf(key),
    }
    const forged = { ca: h1.credentials.ca, cert: await issue(stolen, subject, 1e7), key }
    for (const presented of [forged, { ...credentials, ca: forged.ca }]) {
      await t.throwsAsync(
        callHost(h1.address, 'certificate', { address: storeAddress }, presented),
        {
          message: /does not know the key/,
        },
      )
      t.false(await canRead(etcdAt(t, h1, presented)))
    }
    const generation = h1.membership.roster.generation + 1
    const succession = signSuccession(
      { ca: stolen.certificate, generation, address: storeAddress },
      credentials.key,
    )
    await callHost(h1.address, 'succession', { succession }, {})
    await t.throwsAsync(joinWith(unused, h1), { message: /is unknown/ })

    await h4.stage.startAgent()
    await waitForHealth([h1, h2, h4])
    t.is(h4.credentials.ca, forged.ca)
    await must(h1, 'cluster', 'restore', '--force', backup)
    await waitForHealth([h1, h2, h4])
    t.is(h1.credentials.ca, forged.ca)
  },
)

test.serial('a full list of revocations refuses a join until the printed rotation', async (t) => {
  const [h1] = makeMachines(t, 1)
  const token = await startCluster(h1)
  await h1.stage.stopAgent('TERM')
  const { membership } = h1
  const revoked = Array.from({ length: 9_999 }, (_, at) => `4${at.toString(16).padStart(31, '0')}`)
  const full = { ...membership.roster, version: membership.roster.version + 1, revoked }
  const roster = signRoster(full, readFileSync(`${h1.folder}/ca.key`, 'utf8'))
  writeFileSync(`${h1.folder}/cluster.json`, JSON.stringify({ ...membership, roster }))
  await h1.stage.startAgent()
  const refusal = await joinWith(token, h1).then(() => 'admitted', String)
  await must(h1, ...remedyIn(refusal, /run midonet (cluster rotate)/).split(' '))
  t.deepEqual(h1.membership.roster.revoked, revoked.slice(-1_000))
  await t.notThrowsAsync(joinWith(await must(h1, 'cluster', 'token', '-q'), h1))
})
