/** The splitting of a `--service` value into words, with the quoting and comments of `sh` and no expansions. */
import { split } from 'shlex'
import { CommandError } from '../error.ts'

/** An escape, a quoted string, a comment with the white space before it, or a dollar sign. */
const special = /\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?:^|[ \t\n])(?:\\\n)*#[^\n]*|\$/gs

/** shlex has no comments, keeps the backslash of `\$` and of a backquote in double quotes, and reads bash's `$'…'`. */
function adapt(part: string): string {
  if (part === '$') return '\\$'
  if (part.startsWith('"'))
    return part.replace(/\\([$`])|\\./gs, (pair, plain?: string) => plain ?? pair)
  return /^(?:'|\\.$)/s.test(part) ? part : ' '
}

/** Splits a text into words. @throws CommandError */
export function splitAsShell(text: string): readonly string[] {
  try {
    return split(text.replace(special, adapt))
  } catch {
    throw new CommandError(
      'an unterminated quote, or a backslash at the end; complete or remove it',
    )
  }
}
