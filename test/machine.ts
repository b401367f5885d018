/** `npm run machine [-- COMMAND…]`: a shell on a throw-away machine with Docker, this tree's agent, and an image. */

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { built, project } from '../packaging/project.ts'
import { fetchDownloads } from './downloads/fetch.ts'
import { Engine, image } from './lab/engine.ts'

if (process.getuid?.() !== 0) {
  console.error('creating namespaces requires root; run: sudo npm run machine')
  process.exit(1)
}
fetchDownloads(['packages'])
const engine = await Engine.start()
try {
  await engine.run(
    'sh',
    '-c',
    'mkdir /run/bin; ln -s "$0" /run/bin/midonet; ln -s "$1" /run/bin/node',
    `${built}bundle/cli.js`,
    process.execPath,
  )
  const given = process.argv.slice(2)
  if (given.length === 0)
    console.log(`This machine's network, Docker and topology are deleted when the shell exits. Other files are shared. Try:
  docker network create -d midonet red
  docker run --rm --network red ${image} ping -c 1 192.0.2.2
  midonet status`)
  const settings = [
    `--chdir=${project}`,
    'PATH=/run/bin:/usr/sbin:/usr/bin',
    'PS1=machine# ',
    'DOCKER_HOST=unix:///run/docker.sock',
  ]
  const command = given.length === 0 ? ['bash', '--norc'] : given
  const shell = spawn('nsenter', engine.enter('env', [...settings, ...command]), {
    stdio: 'inherit',
  })
  process.exitCode = (await once(shell, 'exit'))[0] ?? 1
} finally {
  await engine.close()
}
