/** Programs that Debian lacks, installed from conda-forge with micromamba. */
import { spawnSync } from 'node:child_process'
import { run } from '../../packaging/command.ts'
import { PackagingError } from '../../packaging/error.ts'

/** Installs packages of conda-forge, and of no other channel, into `folder`. @throws PackagingError */
export function installConda(folder: string, packages: readonly string[]): void {
  if (spawnSync('micromamba', ['--version']).error !== undefined)
    throw new PackagingError(
      'MISSING',
      `micromamba is not on the PATH, and the tests need it to install ${packages.join(', ')} from ` +
        'conda-forge; install it as https://mamba.readthedocs.io describes',
    )
  const channel = ['--override-channels', '--channel', 'conda-forge']
  run('micromamba', ['create', '--yes', '--quiet', '--prefix', folder, ...channel, ...packages])
}
