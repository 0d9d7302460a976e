<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>leasehold</groupId>
    <artifactId>leasehold-parent</artifactId>
    <version>${revision}</version>
  </parent>
  <artifactId>leasehold</artifactId>
  <name>leasehold</name>
  <description>Distributed locks with leases and fencing tokens</description>

  <properties>
    <module.name>leasehold</module.name>
    <!-- A directory with PLATFORM/libleasehold_java.so; see ../build. -->
    <natives>${project.build.directory}/natives</natives>
  </properties>

  <build>
    <resources>
      <resource>
        <directory>${natives}</directory>
        <targetPath>leasehold/native</targetPath>
        <includes>
          <include>*/libleasehold_java.so</include>
          <include>*/libleasehold_java.dylib</include>
          <include>*/leasehold_java.dll</include>
        </includes>
      </resource>
      <resource>
        <directory>../../..</directory>
        <targetPath>META-INF</targetPath>
        <includes><include>LICENSE-*</include></includes>
      </resource>
      <resource>
        <directory>..</directory>
        <targetPath>META-INF</targetPath>
        <includes><include>LICENSE-THIRD-PARTY</include></includes>
      </resource>
    </resources>
    <plugins>
      <!-- The tests of the other modules use leasehold.support. -->
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <executions>
          <execution>
            <goals><goal>test-jar</goal></goals>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
