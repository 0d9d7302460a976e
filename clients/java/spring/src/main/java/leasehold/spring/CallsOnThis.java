package leasehold.spring;

import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.asm.ClassReader;
import org.springframework.asm.ClassVisitor;
import org.springframework.asm.Handle;
import org.springframework.asm.MethodVisitor;
import org.springframework.asm.Opcodes;
import org.springframework.asm.SpringAsmInfo;
import org.springframework.asm.Type;
import org.springframework.util.ClassUtils;

/** Searches the class files of beans for calls of locked methods on {@code this}. */
final class CallsOnThis {
  /** For each method of the scanned classes, the methods that it calls or refers to. */
  private final Map<Member, List<Member>> callees = new HashMap<>();

  private final Set<Member> locked = new HashSet<>();

  /** For each class or interface, the scanned classes whose methods a call on it can reach. */
  private final Map<String, Set<String>> implementers = new HashMap<>();

  private final List<Call> found = new ArrayList<>();

  /** A method, by the internal name of its class, and its name with its descriptor. */
  private record Member(String owner, String signature) {}

  private record Call(Member caller, String name, boolean isPublic, LockedMethod callee) {}

  synchronized void scan(Class<?> type, List<LockedMethod> methods) {
    Map<String, LockedMethod> own = new HashMap<>();
    for (LockedMethod method : methods) {
      String signature = method.method.getName() + Type.getMethodDescriptor(method.method);
      own.put(signature, method);
      locked.add(new Member(Type.getInternalName(method.method.getDeclaringClass()), signature));
    }
    List<Class<?>> classes =
        Stream.<Class<?>>iterate(
                type, each -> each != null && each != Object.class, Class::getSuperclass)
            .toList();
    List<String> names = classes.stream().map(Type::getInternalName).toList();
    Stream.concat(classes.stream(), ClassUtils.getAllInterfacesForClassAsSet(type).stream())
        .forEach(
            parent ->
                implementers
                    .computeIfAbsent(Type.getInternalName(parent), name -> new HashSet<>())
                    .addAll(names));
    classes.forEach(each -> read(each, each == type ? own : Map.of()));
  }

  /**
   * Reports the calls that were found since the last time. It refuses a call only if the caller is
   * public and no locked method leads to it, because any other caller may have the lock already.
   */
  synchronized void report(Checks checks) {
    Set<Member> underLock = new HashSet<>();
    Deque<Member> next = new ArrayDeque<>(found.isEmpty() ? Set.of() : locked);
    while (!next.isEmpty()) {
      Member method = next.remove();
      if (underLock.add(method)) {
        for (Member callee : callees.getOrDefault(method, List.of())) {
          implementers
              .getOrDefault(callee.owner, Set.of())
              .forEach(owner -> next.add(new Member(owner, callee.signature)));
        }
      }
    }
    List<Call> calls = List.copyOf(found);
    found.clear();
    for (Call call : calls) {
      String problem =
          call.name
              + "() calls it on `this`, which takes no lock; call it from another bean, or add"
              + " @Locked to the caller";
      if (call.isPublic && !underLock.contains(call.caller)) {
        throw new Checks.Refusal(call.callee, problem);
      }
      checks.warn(call.callee, problem);
    }
  }

  private void read(Class<?> type, Map<String, LockedMethod> own) {
    String self = Type.getInternalName(type);
    try (InputStream file = type.getResourceAsStream("/" + self + ".class")) {
      new ClassReader(file)
          .accept(
              new ClassVisitor(SpringAsmInfo.ASM_VERSION) {
                @Override
                public MethodVisitor visitMethod(
                    int access, String name, String descriptor, String signature, String[] thrown) {
                  return new Caller(self, access, name, descriptor, own);
                }
              },
              ClassReader.SKIP_DEBUG);
    } catch (IOException | IllegalArgumentException expected) {
      // A generated class has no file.
    }
  }

  /**
   * Scans one method's bytecode. It assumes that a call is on {@code this} unless the method has
   * obtained another reference of its own class.
   */
  private final class Caller extends MethodVisitor {
    private final Member member;
    private final String self;
    private final String name;
    private final int access;
    private final Map<String, LockedMethod> own;
    private final List<Member> calls = new ArrayList<>();
    private boolean mayHaveProxy;
    private boolean mayHaveLock;

    Caller(String self, int access, String name, String descriptor, Map<String, LockedMethod> own) {
      super(SpringAsmInfo.ASM_VERSION);
      this.self = self;
      this.name = name;
      this.access = access;
      this.own = own;
      member = new Member(self, name + descriptor);
      callees.put(member, calls);
      mayHaveProxy =
          (access & (Opcodes.ACC_STATIC | Opcodes.ACC_BRIDGE)) != 0
              || descriptor.contains(self + ";");
      mayHaveLock = descriptor.contains("Lleasehold/Guard;");
    }

    @Override
    public void visitFieldInsn(int opcode, String owner, String field, String descriptor) {
      mayHaveProxy |= descriptor.endsWith(self + ";");
    }

    @Override
    public void visitTypeInsn(int opcode, String type) {
      mayHaveProxy |= type.equals(self);
    }

    @Override
    public void visitMethodInsn(
        int opcode, String owner, String method, String descriptor, boolean isInterface) {
      calls.add(new Member(owner, method + descriptor));
      mayHaveLock |= owner.matches("leasehold/\\w+") && !owner.endsWith("Guard");
      LockedMethod callee = owner.equals(self) ? own.get(method + descriptor) : null;
      if (callee != null && !mayHaveProxy && !mayHaveLock && !mayHold(callee)) {
        found.add(new Call(member, name, (access & Opcodes.ACC_PUBLIC) != 0, callee));
      }
      mayHaveProxy |= descriptor.endsWith(self + ";");
    }

    /**
     * Whether the callee's lock may be held while the scanned method runs: by that method itself,
     * or by any locked method of the class if it is private.
     */
    private boolean mayHold(LockedMethod callee) {
      return ((access & Opcodes.ACC_PRIVATE) != 0
              ? own.values().stream()
              : Stream.ofNullable(own.get(member.signature)))
          .filter(holder -> holder != callee || name.equals(callee.method.getName()))
          .anyMatch(
              holder ->
                  List.of(holder.annotation.name()).containsAll(List.of(callee.annotation.name())));
    }

    @Override
    public void visitInvokeDynamicInsn(
        String method, String descriptor, Handle bootstrap, Object... arguments) {
      if (arguments.length > 1 && arguments[1] instanceof Handle target) {
        visitMethodInsn(0, target.getOwner(), target.getName(), target.getDesc(), false);
      }
    }
  }
}
