/** The choice of voters, and the other parts of a cluster that need no etcd. */
import { X509Certificate } from 'node:crypto'
import test from 'ava'
import { parseBackup } from '../../cluster/backup.ts'
import { checkClock } from '../../cluster/checks.ts'
import { isDue, newKey, publicKeyOf, serialOf } from '../../cluster/credentials.ts'
import { nextStep, type Seat, targetOf } from '../../cluster/etcd/voters.ts'
import { formatToken, newToken, parseToken } from '../../cluster/token.ts'
import { createAuthority, issue } from '../../cluster/x509.ts'
import fc from '../fast-check.ts'

const patience = { voterMs: 600, learnerMs: 300 }

function seat(id: string, fields: Partial<Seat> = {}): Seat {
  return {
    id,
    isVoter: true,
    isLeader: id === 'a',
    mustGo: false,
    downMs: undefined,
    ageMs: 0,
    ...fields,
  }
}

const step = (seats: readonly Seat[], hosts: number, ...spares: string[]) =>
  nextStep({ seats, hosts, wanted: 3, spares, patience })

test('one voter becomes three only when two candidates respond', (t) => {
  t.is(step([seat('a')], 2, 'b'), undefined)
  t.is(step([seat('a')], 3, 'b'), undefined)
  t.deepEqual(step([seat('a')], 3, 'b', 'c'), { kind: 'add', host: 'b' })
  t.deepEqual(step([seat('a'), seat('b')], 3, 'c'), { kind: 'add', host: 'c' })
})

test('a dead voter is removed only if a spare host can replace it', (t) => {
  const seats = (downMs: number) => [seat('a'), seat('b', { downMs }), seat('c')]
  t.is(step(seats(599), 4, 'd'), undefined)
  t.is(step(seats(600), 4), undefined)
  t.deepEqual(step(seats(600), 4, 'd'), { kind: 'remove', id: 'b' })
})

test('a learner that does not catch up is removed', (t) => {
  const seats = (ageMs: number) => [seat('a'), seat('b', { isVoter: false, ageMs })]
  t.deepEqual(step(seats(299), 3), { kind: 'promote', id: 'b' })
  t.deepEqual(step(seats(300), 3), { kind: 'remove', id: 'b' })
})

test('the steps reach the target, and never cost the quorum', (t) => {
  const anySeat = fc.record({ mustGo: fc.boolean(), isDead: fc.boolean() })
  const anySeats = fc.array(anySeat, { minLength: 1, maxLength: 5 })
  const hasQuorum = (seats: readonly Seat[]) => {
    const voters = seats.filter(({ isVoter }) => isVoter)
    return voters.filter(({ downMs }) => downMs === undefined).length * 2 > voters.length
  }
  const property = fc.property(
    anySeats,
    fc.integer({ min: 5, max: 7 }),
    fc.constantFrom(3 as const, 5 as const),
    (given, free, wanted) => {
      let seats = given.map(({ mustGo, isDead }, at) =>
        seat(`m${at}`, { mustGo, isLeader: at === 0, downMs: isDead && at > 0 ? 600 : undefined }),
      )
      fc.pre(hasQuorum(seats))
      const spares = Array.from({ length: free }, (_, at) => `s${at}`)
      const hosts = free + seats.filter(({ mustGo }) => !mustGo).length
      for (let count = 0; count < 40; count++) {
        const next = nextStep({ seats, hosts, wanted, spares, patience })
        if (next === undefined) break
        if (next.kind === 'add') seats.push(seat(spares.shift() ?? '', { isVoter: false }))
        else if (next.kind === 'remove') seats = seats.filter(({ id }) => id !== next.id)
        else if (next.kind === 'lead')
          seats = seats.map((seat) => ({ ...seat, isLeader: seat.id === next.id }))
        else seats = seats.map((seat) => ({ ...seat, isVoter: true }))
        t.true(hasQuorum(seats))
      }
      t.is(seats.length, targetOf(hosts, wanted))
      t.true(
        seats.every(({ mustGo, downMs, isVoter }) => !mustGo && downMs === undefined && isVoter),
      )
    },
  )
  fc.assert(property)
})

test('a token survives copy and paste, and an error does not quote it', (t) => {
  const token = newToken(['192.0.2.1', 'fd00::1'], 'a'.repeat(32))
  const text = formatToken(token)
  for (const pasted of [
    text,
    ` ${text}\r\n`,
    `"${text}"`,
    `${text.slice(0, 50)}\n${text.slice(50)}`,
  ])
    t.deepEqual(parseToken(pasted), token)
  const error = t.throws(() => parseToken(text.slice(0, -1)), { message: /incomplete/ })
  t.false(error.message.includes(token.secret.slice(0, 8)))
})

test('a certificate is due after half of its lifetime and for a new address, and keeps its serial number', async (t) => {
  const [authority, key] = [await createAuthority(), newKey()]
  const subject = { host: 'h', addresses: ['fd00::1'], publicKey: publicKeyOf(key) }
  const pem = await issue(authority, subject, 100_000)
  const certificate = new X509Certificate(pem)
  t.true(certificate.verify(new X509Certificate(authority.certificate).publicKey))
  t.false(certificate.ca)
  t.is(certificate.serialNumber.toLowerCase(), serialOf(key))
  t.false(isDue(pem, ['fd00::1']))
  t.true(isDue(pem, ['fd00::2']))
  t.true(isDue(pem, ['fd00::1'], Date.now() + 50_000))
})

test('a clock that differs from that of the cluster is rejected', (t) => {
  t.notThrows(() => checkClock(Date.now() + 30_000))
  t.throws(() => checkClock(Date.now() + 300_000), { message: /300 seconds behind.*set the time/ })
})

test('a file that is not a backup of a cluster gets a remedy', (t) => {
  t.throws(() => parseBackup('{"midonet":"topology","format":1}\n'), { message: /midonet restore/ })
  t.throws(() => parseBackup('{"midonet":"cluster","format":2}'), { message: /later version/ })
  t.throws(() => parseBackup(''), { message: /not from midonet cluster backup/ })
})
