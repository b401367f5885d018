/** The paths of the programs in this tree's bundle, which all packages contain. */
import { join } from 'node:path'
import { bundled } from '../../packaging/project.ts'

export const main = join(bundled, 'main.js')
export const cli = join(bundled, 'cli.js')
export const mmCtl = join(bundled, 'mm-ctl.js')

/** The start of a shell command that runs `midonet`. */
export const midonetCommand = `${process.execPath} ${cli}`
