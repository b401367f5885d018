/** `midonet capture` on a test machine, read by tcpdump. */

import { once } from 'node:events'
import { text } from 'node:stream/consumers'
import { waitFor } from '../../wait.ts'
import { midonetCommand } from '../bundle.ts'
import type { Engine } from '../engine.ts'

/**
 * Runs `traffic` during a capture, and returns the lines of tcpdump and the messages of the capture once it has
 * ended by itself. `words` are the arguments of `midonet capture`.
 */
export async function captureDuring(
  engine: Engine,
  { words, filter, command = midonetCommand }: { words: string; filter: string; command?: string },
  traffic: () => Promise<unknown>,
): Promise<{ readonly packets: string; readonly messages: string; readonly code: unknown }> {
  const script = `${command} capture ${words} | tcpdump -Z root -tnr - '${filter}' 2>/dev/null`
  const child = engine.spawn('bash', '--norc', '-o', 'pipefail', '-c', script)
  const [packets, ended] = [child.stdout ? text(child.stdout) : '', once(child, 'close')]
  let messages = ''
  child.stderr?.on('data', (part) => {
    messages += part
  })
  await waitFor('the capture to start', () => messages, /^capturing /)
  await traffic()
  await waitFor('the capture to end', () => messages, /packets captured/)
  const [code] = await ended
  return { packets: await packets, messages, code }
}
