/** The program that continues the proxied connections of a stopped agent. handover.ts describes its protocol. */
import { once } from 'node:events'
import { createServer, type Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { buffer } from 'node:stream/consumers'
import { deserialize } from 'node:v8'
import { reportedElsewhere } from '../../values/error.ts'
import type { Handed } from './handover.ts'
import { Relay } from './relay.ts'

const agents = new Set<Socket>()

async function adoptAll(): Promise<Relay> {
  const { capacity, connections }: Handed = deserialize(await buffer(process.stdin))
  const relay = new Relay(capacity, (port) => {
    for (const agent of agents) agent.write(`full ${port}\n`)
  })
  for (const connection of connections) relay.adopt(connection)
  return relay
}

async function serve(agent: Socket): Promise<void> {
  agent.unref().on('error', reportedElsewhere)
  const relay = await adopted
  agents.add(agent.on('close', () => agents.delete(agent)))
  for (const admission of relay.admissions) agent.write(`open ${admission}\n`)
  const lines = createInterface(agent).on('error', reportedElsewhere)
  lines.on('line', (line) => {
    const [verb, ...words] = line.split(' ')
    for (const admission of verb === 'stop' ? relay.admissions : [words.join(' ')])
      relay.end(admission, verb === 'gone' ? 'gone' : 'denied')
  })
}

const [, socketPath] = process.argv
process.title = 'midonet-relay'
const adopted = adoptAll()
// Only the connections keep the process alive.
await once(createServer(serve).listen(socketPath).unref(), 'listening')
process.stdout.write('listening\n')
