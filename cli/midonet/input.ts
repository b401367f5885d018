/** The files and the standard input of commands. */

import { readInput } from '../../files/input.ts'
import { readFailure } from '../../values/error.ts'
import { CommandError } from './error.ts'

/** Returns how messages name a file. */
export function labelOf(file: string): string {
  return file === '-' ? 'standard input' : file
}

/** Reads a file, or the standard input for `-`. @throws CommandError */
export function readArgument(file: string, mebibytes = 1): Promise<string> {
  return readInput(file, mebibytes).catch((error) => {
    throw new CommandError(`cannot read ${labelOf(file)}: ${readFailure(error)}`)
  })
}
