/**
 * The npm package as users install it, from `npm pack` in a clone and from a Git URL. Its programs run
 * outside the checkout. The test uses the npm registry.
 */

import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { about } from '../../../packaging/project.ts'
import { fixture } from '../../fixture.ts'
import { Engine } from '../../lab/engine.ts'
import { cloneTree, run } from '../../lab/install/clone.ts'

const checkout = new URL('../../../../', import.meta.url).pathname
const folder = mkdtempSync(join(tmpdir(), 'midonet-package-'))
const clone = join(folder, 'clone')

/** The file that `npm pack` makes in a clone that was never built. */
const pack = fixture(async () => {
  // The packages that are installed here need not be downloaded again.
  run(folder, 'cp', '-a', join(checkout, 'node_modules'), join(clone, 'node_modules'))
  run(clone, 'npm', 'pack', '--silent', '--pack-destination', folder)
  return `${folder}/midonet-docker-${about().version}.tgz`
})

test.before(() => cloneTree(clone))
test.after.always('remove the folder', () => rmSync(folder, { recursive: true, force: true }))

/** Installs the package in an empty folder, and starts its agent on a separate test host. */
async function runsWhenInstalled(
  t: ExecutionContext,
  name: string,
  ...words: string[]
): Promise<void> {
  const home = join(folder, name)
  mkdirSync(home)
  const install = 'npm install --no-audit --no-fund --prefer-offline --prefix "$@" 2>&1'
  const output = run(home, 'sh', '-c', install, 'sh', home, ...words)
  // Newer versions of npm ask the user to review every build from Git. Only the user can approve that.
  const isFromGit = words.some((word) => word.startsWith('git+'))
  t.notRegex(output, isFromGit ? /warn(?! install-scripts)/i : /warn/i)
  const programs = join(home, words.includes('--global') ? 'bin' : 'node_modules/.bin')
  t.regex(
    run(home, 'sh', '-c', `echo {} | CNI_COMMAND=VERSION ${programs}/midonet-cni`),
    /supportedVersions/,
  )
  t.regex(run(home, join(programs, 'midonet-netavark'), 'info'), /^\{"version":"\d.*api_version/)
  t.regex(run(home, join(programs, 'midonet'), '--version'), /^\d+\.\d+\.\d+$/m)
  t.false(run(home, 'find', '-path', '*/midonet-docker/build/*', '-name', '*.test.*').length > 0)
  const machine = await Engine.open()
  try {
    const script = `midonet agent >agent.log 2>&1 &
      for n in $(seq 300); do midonet status --ready && break; sleep 0.2; done
      midonet cli -e 'bridge create name b0' && midonet cli -e 'list bridge'
      busybox wget -qO- $(midonet console --no-open | cut -d# -f1)`
    const path = `PATH=${programs}:${process.env.PATH}`
    const { stdout, stderr } = await machine.run('env', path, 'sh', '-c', `cd ${home}; ${script}`)
    t.regex(stdout, /name b0.*<title>MidoNet/s, stderr)
  } finally {
    await machine.close()
  }
}

test.serial('the packed file contains the program and no tests', async (t) => {
  t.timeout(600_000)
  // The optional native builds of some packages are not needed here.
  await runsWhenInstalled(t, 'packed', '--ignore-scripts', await pack())
})

test.serial('npm installs from a git address', async (t) => {
  t.timeout(600_000)
  await runsWhenInstalled(t, 'git', `git+file://${clone}`)
})

test.serial('npm installs both forms globally', async (t) => {
  t.timeout(900_000)
  await runsWhenInstalled(t, 'global', '--global', '--ignore-scripts', await pack())
  await runsWhenInstalled(t, 'global-git', '--global', `git+file://${clone}`)
})
