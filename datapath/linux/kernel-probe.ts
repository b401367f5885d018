/**
 * A probe that the kernel of another host answers without any program: an ICMP echo request, and a TCP connection,
 * whose refusal is an answer too. Firewalls often allow only one of the two.
 */
import { randomBytes } from 'node:crypto'
import { readSync, writeSync } from 'node:fs'
import { connect as connectTcp } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { checksum } from '../../packet/checksum.ts'
import { hasCode } from '../../values/error.ts'
import { check, close, connect, socket } from './syscall.ts'

/** The pauses between the echo requests, which add up to about three seconds. */
const pausesMs = [5, 45, 200, 250, 500, 1_000, 1_200] as const

// bits/socket.h: AF_INET, AF_INET6, and SOCK_RAW with SOCK_NONBLOCK and SOCK_CLOEXEC. RFC 792 and RFC 4443.
const rawSocket = 3 | 0x800 | 0x8_0000
const icmp = { domain: 2, protocol: 1, request: 8, reply: 0 } as const
const icmp6 = { domain: 10, protocol: 58, request: 128, reply: 129 } as const

/** The errors with which the local kernel or a router reports that a packet was not delivered. */
const undelivered = [
  ...['EAGAIN', 'ENETUNREACH', 'EHOSTUNREACH', 'EHOSTDOWN', 'ENETDOWN', 'ECONNREFUSED'],
  ...['EACCES', 'EPERM', 'EDESTADDRREQ', 'EADDRNOTAVAIL', 'EINVAL', 'ENOBUFS'],
]
/** WireGuard has no peer for the address. Node has no name for ENOKEY. */
const noKey = -126

/** Resolves with whether the kernel at an address responds. Rejects if this host cannot open a socket. */
export async function probeKernel(
  address: string,
  port: number,
  signal: AbortSignal,
): Promise<boolean> {
  const family = address.includes(':') ? icmp6 : icmp
  const fd = check('socket(SOCK_RAW)', socket(family.domain, rawSocket, family.protocol))
  let hasAnswered = false
  const connection = connectTcp({ host: address, port }, () => {
    hasAnswered = true
  }).on('error', (error) => {
    hasAnswered ||= hasCode(error, 'ECONNREFUSED', 'ECONNRESET')
  })
  try {
    // This fails if the host has no route to the address.
    if (connect(fd, socketAddressOf(address)) < 0) return false
    const token = randomBytes(12)
    const request = Buffer.concat([Buffer.of(family.request, 0, 0, 0), token])
    // The kernel computes the checksum of ICMPv6.
    if (family === icmp) request.writeUInt16BE(checksum(request), 2)
    for (const ms of pausesMs) {
      if (signal.aborted) break
      transfer(() => writeSync(fd, request))
      await sleep(ms)
      if (hasAnswered || hasReply(fd, family.reply, token)) return true
    }
    return false
  } finally {
    connection.destroy()
    close(fd)
  }
}

/** Reads the waiting messages. Those of IPv4 begin with their IP header. */
function hasReply(fd: number, type: number, token: Buffer): boolean {
  const buffer = Buffer.alloc(128)
  for (let left = 256; left > 0; left--) {
    const message = buffer.subarray(
      0,
      transfer(() => readSync(fd, buffer)),
    )
    if (message.length === 0) break
    if (message[message.indexOf(token) - 4] === type) return true
  }
  return false
}

function transfer(call: () => number): number {
  try {
    return call()
  } catch (error) {
    const lacksKey = error instanceof Error && 'errno' in error && error.errno === noKey
    if (lacksKey || hasCode(error, ...undelivered)) return 0
    throw error
  }
}

/** Returns a struct sockaddr_in or sockaddr_in6. */
function socketAddressOf(address: string): Buffer {
  const bytes = Buffer.alloc(28)
  const ipv6 = parseIpv6(address)
  bytes.writeUInt16LE(ipv6 === undefined ? icmp.domain : icmp6.domain)
  if (ipv6 === undefined) bytes.writeUInt32BE(parseIp(address) ?? 0, 4)
  else for (const [at, word] of wordsOf6(ipv6).entries()) bytes.writeUInt32BE(word, 8 + 4 * at)
  return bytes
}
