/**
 * A proxy for Docker's socket that returns incomplete lists of networks, services and tasks. Clients that
 * specify an API version, such as Docker's CLI, get the complete lists. The original socket is restored when
 * the input ends.
 */
import { renameSync } from 'node:fs'
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http'
import { json } from 'node:stream/consumers'

const socketPath = '/run/docker.sock'
const behind = '/run/docker-whole.sock'

renameSync(socketPath, behind)
let lists = 0

/** Empties every third list, and removes every second entry from the others. */
function shorten(list: readonly unknown[]): readonly unknown[] {
  lists++
  return lists % 3 === 0 ? [] : list.filter((_, index) => index % 2 === lists % 2)
}

function forward(incoming: IncomingMessage, response: ServerResponse): void {
  const { url = '', method, headers } = incoming
  const isList = /^\/(networks|services|tasks)(\?|$)/.test(url)
  const onward = request({ socketPath: behind, path: url, method, headers }, async (answer) => {
    const isWhole = !isList || answer.statusCode !== 200
    response.writeHead(answer.statusCode ?? 500, isWhole ? answer.headers : {})
    if (isWhole) return answer.pipe(response)
    const list = await json(answer)
    return response.end(JSON.stringify(Array.isArray(list) ? shorten(list) : list))
  })
  onward.on('error', () => response.destroy())
  incoming.pipe(onward)
}

const server = createServer(forward)
server.on('upgrade', (incoming, socket, head) => {
  const { url, method, headers } = incoming
  const onward = request({ socketPath: behind, path: url, method, headers })
  onward.on('upgrade', (answer, other, first) => {
    const lines = answer.rawHeaders.flatMap((name, at) =>
      at % 2 === 0 ? [`${name}: ${answer.rawHeaders[at + 1]}`] : [],
    )
    socket.write(`HTTP/1.1 101 UPGRADED\r\n${lines.join('\r\n')}\r\n\r\n`)
    socket.write(first)
    other.write(head)
    socket.pipe(other).pipe(socket)
    for (const end of [socket, other]) end.on('error', () => end.destroy())
  })
  onward.on('error', () => socket.destroy())
  onward.end()
})
server.listen(socketPath, () => console.log('ready'))
process.stdin.resume().on('end', () => {
  renameSync(behind, socketPath)
  process.exit()
})
